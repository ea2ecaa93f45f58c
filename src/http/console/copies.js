// Export and import, in the format of the commands. Values are not parsed: JavaScript would round large numbers.

import { ask, escaped, requireOwners } from "./api.js";
import { counted, make, say, sayFailure } from "./dom.js";
import { fields, items } from "./values.js";

// The size limit, since the browser holds the whole file in memory.
const LARGEST = 256 * 2 ** 20;
const REQUEST_LINES = 256;
const REQUEST_BYTES = 2 ** 20;
// A node accepts a line with the longest value in base64, and its key.
const LINE_BYTES = Math.ceil(2 ** 20 / 3) * 4 + 2 ** 14;
const FAILURES_SHOWN = 5;
const EXPORTED = ["key", "value", "type", "types", "expires"];

// Converts one page of a list into export lines.
function lines(page) {
  return items(new Map(fields(page)).get("keys")).map((entry) => {
    const kept = fields(entry).filter(([name]) => EXPORTED.includes(name));
    return `{${kept.map(([name, value]) => `"${name}":${value}`).join(",")}}`.replace(/[\r\n]/g, " ") + "\n";
  });
}

async function exported(prefix, tell) {
  const all = [];
  for (let behind = "", size = 0; behind !== null;) {
    const page = await ask(`/v1/?values=true&prefix=${prefix}${behind}`);
    await requireOwners(prefix);
    size += page.length;
    if (size > LARGEST) throw new Error("the export exceeds 256 MiB. Use: quorate export");
    all.push(...lines(page));
    tell(`${counted(all.length, "record")} so far`);
    const { next } = JSON.parse(page);
    behind = next === undefined ? null : "&after=" + escaped(next);
  }
  const href = URL.createObjectURL(new Blob(all, { type: "application/x-ndjson" }));
  make("a", { href, download: "quorate.ndjson" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
  tell(`${counted(all.length, "record")} exported`);
}

// Splits a file into request bodies, each with the number of lines before it.
function* requests(bytes) {
  for (let start = 0, before = 0; start < bytes.length;) {
    let [end, count] = [start, 0];
    for (; end < bytes.length && count < REQUEST_LINES; count += 1) {
      const next = bytes.indexOf(10, end) + 1 || bytes.length;
      if (count > 0 && next - start > REQUEST_BYTES) break;
      end = next;
    }
    yield { body: bytes.subarray(start, end), before };
    [start, before] = [end, before + count];
  }
}

async function imported(file, tell) {
  if (file.size > LARGEST) throw new Error("the file exceeds 256 MiB. Use: quorate import FILE");
  const [total, failures] = [{ created: 0, unchanged: 0, merged: 0 }, []];
  let hint;
  for (const { body, before } of requests(new Uint8Array(await file.arrayBuffer()))) {
    tell(`${counted(before, "line")} so far`);
    if (body.length > LINE_BYTES) {
      failures.push(`line ${before + 1}: too long for one request, use quorate import`);
      continue;
    }
    const report = JSON.parse(await ask("/v1/?import=merge", { method: "POST", body }));
    for (const name of Object.keys(total)) total[name] += report[name];
    hint ??= report.hint;
    failures.push(...report.failed.map((one) => `line ${before + one.line}: ${one.message}`));
  }
  const counts = Object.entries(total).map(([name, count]) => `${count} ${name}`).join(", ");
  const failed = failures.length === 0 ? "" : `, ${failures.length} failed: ${failures.slice(0, FAILURES_SHOWN).join("; ")}`;
  tell(counts + failed + (hint ? ". " + hint : ""));
}

// The buttons below the keys of a prefix. `changed` is called after an import.
export function copies(prefix, changed) {
  const note = make("span", { id: "copied", class: "quiet", role: "status" });
  const run = (work, what) => work(what, (text) => say(note, text)).catch((error) => sayFailure(note, "Stopped: " + error.message));
  const file = make("input", { id: "import-file", type: "file", hidden: true });
  file.addEventListener("change", async () => {
    await run(imported, file.files[0]);
    file.value = "";
    changed();
  });
  return make("div", { class: "line" },
    make("button", { id: "export", type: "button", onclick: () => run(exported, prefix) }, "Export these keys"),
    make("button", { type: "button", onclick: () => file.click() }, "Import a file"),
    file, note);
}
