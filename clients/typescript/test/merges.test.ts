import { expect, test } from "vitest";
import { counter, fields, newest, union, type Merge } from "../src/index.js";

/** The same numbers in every run. */
function random(seed: number): (below: number) => number {
  return (below) => {
    seed = (Math.imul(seed, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((seed / 2 ** 32) * below);
  };
}

const pick = random(7);
const word = () => ["milk", "tea", "eggs", "Käse", "", '"'][pick(6)]!;
const list = () => union.dump(undefined, new Set(Array.from({ length: pick(4) }, word)));
/** An entry of a counter has one sum for each number of updates. */
const entries = () =>
  Object.fromEntries(["a", "b", "c"].slice(pick(3)).map((id) => [id, ((n) => [n, n * n - 3 * n])(pick(5))]));
const timed = () => ({ at: pick(3), value: word() });

const samples: [string, Merge<any>, () => unknown][] = [
  ["union", union, list],
  ["counter", counter, entries],
  ["newest", newest, timed],
  [
    "fields",
    fields({ tags: union, visits: counter }),
    () => ({
      ...(pick(2) && { tags: list() }),
      visits: entries(),
      ...(pick(2) && { name: timed() }),
      ["__proto__"]: timed(),
    }),
  ],
];

test.each(samples)("%s gives one result in whatever order values meet", (_, { join }, sample) => {
  for (let i = 0; i < 2000; i++) {
    const [a, b, c] = [sample(), sample(), sample()];
    expect(join(a, a)).toEqual(a);
    expect(join(a, b)).toEqual(join(b, a));
    expect(join(join(a, b), c)).toEqual(join(a, join(b, c)));
  }
});

test("a counter adds up what many writers added from whatever they had seen", () => {
  let total = 0;
  const replicas: any[] = [undefined, undefined, undefined];
  for (let i = 0; i < 2000; i++) {
    const [at, from, amount] = [pick(3), pick(3), pick(21) - 10];
    if (pick(2) && replicas[from])
      replicas[at] = replicas[at] ? counter.join(replicas[at], replicas[from]) : replicas[from];
    replicas[at] = counter.dump(replicas[at], counter.load(replicas[at]) + amount);
    total += amount;
  }
  expect(counter.load(replicas.reduce(counter.join))).toBe(total);
});

test("a counter refuses a sum that a number would round", () => {
  const most = Number.MAX_SAFE_INTEGER;
  const overflow = expect.objectContaining({ code: "overflow" });
  const stored = counter.dump(undefined, most);
  expect(counter.load(stored)).toBe(most);
  expect(() => counter.dump(stored, most + 2)).toThrow(overflow);
  expect(() => counter.dump(stored, -most + 1)).toThrow(overflow);
  expect(() => counter.load({ ...stored, other: [1, 2] })).toThrow(overflow);
  expect(() => counter.load({ python: [1, 9007199254740993n as any] })).toThrow(overflow);
  expect(counter.load({ a: [1, most], b: [1, 2], c: [1, -most] })).toBe(2);
  expect(counter.load(counter.dump(undefined, 0.5))).toBe(0.5);
});

test("a merge refuses a new value of another shape", () => {
  expect(() => union.dump(undefined, "milk" as any)).toThrow("must be a Set");
  expect(() => counter.dump(undefined, NaN)).toThrow("must be a number");
  expect(() => fields({}).dump(undefined, "milk" as any)).toThrow("must be an object");
});

test("fields that two clients changed at the same moment both keep their change", () => {
  const person = fields({ tags: union });
  const seen = person.dump(undefined, { tags: new Set(["new"]), name: "Ada", mail: "old@example.org" });
  const a = person.dump(seen, { ...person.load(seen), name: "Ada L." });
  const b = person.dump(seen, { ...person.load(seen), mail: "ada@example.org", tags: new Set(["new", "vip"]) });
  expect(person.load(person.join(a, b))).toEqual({
    tags: new Set(["new", "vip"]),
    name: "Ada L.",
    mail: "ada@example.org",
  });
});

test("records of the Python client are read, and stored in the same form", () => {
  const merge = fields({ tags: union, visits: counter });
  const stored = {
    tags: ["a", "b"],
    visits: { "wGXZ-uA5": [2, 7], "AZ-BhdJw": [1, -3] },
    name: { at: 1798138471009137, value: "ä" },
  };
  const value = merge.load(stored);
  expect(value).toEqual({ tags: new Set(["a", "b"]), visits: 4, name: "ä" });
  expect(merge.dump(stored, value)).toEqual(stored);
  const { visits, name } = merge.dump(stored, { ...value, visits: 5, name: "ö" });
  expect(visits).toMatchObject(stored.visits);
  expect(Object.values(visits)).toContainEqual([1, 1]);
  expect(name).toEqual({ at: expect.any(Number), value: "ö" });
});

test("a field may have the name of an inherited one", () => {
  const [merge, value] = [fields({}), { constructor: "Ada", valueOf: 7 }];
  expect(Object.entries(merge.load(merge.dump(undefined, value as any)))).toEqual(Object.entries(value));
});
