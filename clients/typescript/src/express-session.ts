import session, { type SessionData } from "express-session";
import type { Client } from "./index.js";
import { checkOptions } from "./options.js";
import { sessionIn, StoredSession, type Fields } from "./stored-session.js";
import { fromJson, toJson } from "./values.js";

type Callback<T = void> = (error?: unknown, result?: T) => void;

/** A session as a request has last read or saved it. */
interface Known {
  id: string;
  fields: Fields;
}

const DAY = 86_400;

/** Keeps the sessions of `express-session`: `session({ store: new SessionStore(client), … })`. */
export class SessionStore extends session.Store {
  readonly #client: Client;
  readonly #prefix: string;
  readonly #ttl: number;
  /** For each session object that was read or saved. A promise is pending while a save is under way. */
  readonly #known = new WeakMap<object, Promise<Known | undefined>>();

  /** Records begin with `prefix`. `ttl` is for cookies that end with the browser: seconds, a day if absent. */
  constructor(client: Client, options: { prefix?: string; ttl?: number } = {}) {
    super();
    checkOptions("SessionStore", options, ["prefix", "ttl"]);
    const { prefix = "session/", ttl = DAY } = options;
    this.#client = client;
    this.#prefix = prefix;
    this.#ttl = ttl;
  }

  override get(id: string, done: Callback<SessionData | null>): void {
    answer(done, async () => {
      const fields = sessionIn(await this.#client.read(this.#prefix + id));
      if (!fields) return null;
      this.#known.set(fields, Promise.resolve({ id, fields: copyOf(fields) }));
      return fields as SessionData;
    });
  }

  /** Makes the session object of a request from a result of `get`. */
  override createSession(
    ...[request, data]: Parameters<session.Store["createSession"]>
  ): session.Session & SessionData {
    const created = super.createSession(request, data);
    this.#known.set(created, this.#known.get(data) ?? Promise.resolve(undefined));
    return created;
  }

  /** Of a session that was read or saved before, writes the changed fields, and only if the session still exists. */
  override set(id: string, session: SessionData, done?: Callback): void {
    answer(done, async () => {
      const [fields, ttl] = [copyOf(session), this.#ttlOf(session)];
      await this.#inTurn(id, session, async (before) => {
        await (before ? this.#stored(id).change(before, fields, ttl) : this.#stored(id).create(fields, ttl));
        return fields;
      });
    });
  }

  /** Renews the time to live, and saves a changed cookie. A session that was destroyed meanwhile stays so. */
  override touch(id: string, session: SessionData, done?: Callback): void {
    answer(done, async () => {
      const [{ cookie }, ttl] = [copyOf({ cookie: session.cookie }), this.#ttlOf(session)];
      await this.#inTurn(id, session, async (before) => {
        const fields = before && { ...before, cookie };
        await this.#stored(id).change(before ?? {}, fields ?? {}, ttl);
        return fields;
      });
    });
  }

  override destroy(id: string, done?: Callback): void {
    answer(done, () => this.#stored(id).delete());
  }

  override all(done: Callback<Record<string, SessionData>>): void {
    answer(done, async () => {
      const sessions = [];
      for await (const entry of this.#sessions()) sessions.push(entry);
      return Object.fromEntries(sessions);
    });
  }

  override length(done: Callback<number>): void {
    answer(done, async () => {
      let length = 0;
      for await (const _ of this.#sessions()) length++;
      return length;
    });
  }

  override clear(done?: Callback): void {
    answer(done, async () => {
      for await (const key of this.#client.keys(this.#prefix)) await new StoredSession(this.#client, key).delete();
    });
  }

  async *#sessions(): AsyncGenerator<[id: string, session: SessionData]> {
    for await (const record of this.#client.records(this.#prefix)) {
      const fields = sessionIn(record);
      if (fields) yield [String(record.key).slice(this.#prefix.length), fields as SessionData];
    }
  }

  /** Runs the writes of a session object one after the other. `write` gets the stored fields, and returns the new ones. */
  async #inTurn(id: string, session: object, write: (before?: Fields) => Promise<Fields | undefined>): Promise<void> {
    const last = Promise.resolve(this.#known.get(session));
    const written = last.then((known) => write(known?.id === id ? known.fields : undefined));
    const next = written.then(
      (fields) => fields && { id, fields },
      () => last,
    );
    this.#known.set(session, next);
    await written;
  }

  #stored(id: string): StoredSession {
    return new StoredSession(this.#client, this.#prefix + id);
  }

  #ttlOf({ cookie }: SessionData): number {
    const { expires } = cookie;
    return expires ? Math.max(1, Math.ceil((new Date(expires).getTime() - Date.now()) / 1000)) : this.#ttl;
  }
}

function copyOf(session: object): Fields {
  return fromJson(toJson(session));
}

function answer<T>(done: Callback<T> | undefined, work: () => Promise<T>): void {
  work().then(
    (result) => done?.(null, result),
    (error) => done?.(error),
  );
}
