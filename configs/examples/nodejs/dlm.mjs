// A lock client for Node.js 18 or newer on Linux, written from docs/ipc.md. Copy it; example.mjs shows its use.
//
// The client does not reconnect, cache locks or keep them across a daemon restart. When the connection closes, all
// its locks are lost, and you must connect again. A lock whose lease has expired is also permanently lost, because
// an AbortSignal fires only once.
//
// Another program may acquire a lock as soon as the listeners of the lock's signal have returned. A signal cannot
// fire by itself while your code blocks the event loop, so check `valid` before each use. The process may still be
// paused right after that check, so also pass the fencing token, `fence`, to your storage.
import { once } from "node:events";
import { closeSync, openSync, readFileSync, readSync } from "node:fs";
import { createConnection } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

const MODES = ["NL", "CR", "CW", "PR", "PW", "EX"];
const ANSWER_MS = 1000; // timeout for a reply that should be immediate, in case the daemon has stalled
const CHECK_MS = 100; // timers pause while the machine is suspended, so every timer must be short

/** `code` is an error code or loss reason from docs/ipc.md, or "expired", "unlocked", "disconnected" or "clock". */
export class LockError extends Error {
  constructor(code, message) {
    super(`${code}: ${message}`);
    this.code = code;
  }
}

// Just enough of msgpack. We write only its longest formats, and never a float.
function head(tag, size) {
  return Buffer.from([tag, size >>> 24, size >>> 16, size >>> 8, size]);
}

function encode(value) {
  if (typeof value === "boolean") return Buffer.from([value ? 0xc3 : 0xc2]);
  if (typeof value === "string") return Buffer.concat([head(0xdb, Buffer.byteLength(value)), Buffer.from(value)]);
  if (value instanceof Uint8Array) return Buffer.concat([head(0xc6, value.length), value]);
  if (Array.isArray(value)) return Buffer.concat([head(0xdd, value.length), ...value.map(encode)]);
  if (typeof value === "object") {
    const pairs = Object.entries(value);
    return Buffer.concat([head(0xdf, pairs.length), ...pairs.flat().map(encode)]);
  }
  const int = Buffer.alloc(9, 0xd3);
  int.writeBigInt64BE(BigInt(value), 1);
  return int;
}

// An integer is decoded as a number if that loses no precision, and otherwise as a BigInt.
function decode(data) {
  let at = 0;
  const take = (size) => data.subarray(at, (at += size));
  const uint = (size) => take(size).readUIntBE(0, size);
  const exact = (big) => (Number.isSafeInteger(Number(big)) ? Number(big) : big);
  const array = (size) => Array.from({ length: size }, next);
  const map = (size) => Object.fromEntries(Array.from({ length: size }, () => [next(), next()]));
  function next() {
    const tag = uint(1);
    if (tag <= 0x7f) return tag;
    if (tag <= 0x8f) return map(tag - 0x80);
    if (tag <= 0x9f) return array(tag - 0x90);
    if (tag <= 0xbf) return take(tag - 0xa0).toString();
    if (tag >= 0xe0) return tag - 0x100;
    switch (tag) {
      case 0xc0: return null;
      case 0xc2: case 0xc3: return tag === 0xc3;
      case 0xc4: case 0xc5: case 0xc6: return take(uint(1 << (tag - 0xc4)));
      case 0xcb: return take(8).readDoubleBE();
      case 0xcc: case 0xcd: case 0xce: return uint(1 << (tag - 0xcc));
      case 0xcf: return exact(take(8).readBigUInt64BE());
      case 0xd0: case 0xd1: case 0xd2: return take(1 << (tag - 0xd0)).readIntBE(0, 1 << (tag - 0xd0));
      case 0xd3: return exact(take(8).readBigInt64BE());
      case 0xd9: case 0xda: case 0xdb: return take(uint(1 << (tag - 0xd9))).toString();
      case 0xdc: case 0xdd: return array(uint(2 << (tag - 0xdc)));
      case 0xde: case 0xdf: return map(uint(2 << (tag - 0xde)));
      default: throw new LockError("protocol", `unknown msgpack format ${tag}`);
    }
  }
  return next();
}

// CLOCK_BOOTTIME in µs, truncated to 10 ms: the true time is between earliest() and latest().
const earliest = () => BigInt(readFileSync("/proc/uptime", "latin1").split(" ")[0].replace(".", "")) * 10_000n;
const latest = () => earliest() + 10_000n;

// Return the lease page, or null if every read overlapped with a write.
function readPage(file) {
  const words = new BigUint64Array(8);
  for (let tries = 0; tries < 10_000; tries++) {
    readSync(file, words, 0, 64, 0);
    const [magic, version, generation, deadline, check, written] = words;
    const mixed = (version * 0x9e3779b97f4a7c15n) ^ (generation * 0xc2b2ae3d27d4eb4fn) ^ deadline;
    const whole = version % 2n === 0n && check === BigInt.asUintN(64, mixed);
    if (whole && magic === 0x316770636e797376n) return { generation, deadline, written };
  }
  return null;
}

// Wait for a promise, but reject with "timeout" after `ms`.
function within(ms, promise) {
  let timer;
  const late = new Promise((_, reject) => {
    if (ms < 2 ** 31) timer = setTimeout(() => reject(new LockError("timeout", "the time is up")), ms);
  });
  return Promise.race([promise, late]).finally(() => clearTimeout(timer));
}

/** Connect to the daemon of this host. `url` is `unix://PATH` or a path; `program` is what `dlm ls` shows. */
export async function connect(url = process.env.VSYNC_URL || "/run/vsync/vsyncd.sock", program = "node") {
  for (let tries = 0; tries < 3; tries++) {
    const client = new Client(url.replace(/^unix:\/\//, ""));
    let good = false;
    try {
      if ((good = await within(10 * ANSWER_MS, client.greet(program)))) return client;
    } finally {
      if (!good) client.close();
    }
  }
  throw new LockError("clock", "the daemon answers too slowly to compare its clock with ours");
}

class Client {
  #socket; #page; #shift; #ended;
  #input = Buffer.alloc(0);
  #count = 0; // for request ids and handles, so that none is used twice
  #waiting = new Map(); // request id (0: the greeting) -> { accept, reject }
  #locks = new Map(); // handle -> { space, loss, generation, timer }, from request to release or loss

  constructor(path) {
    this.#socket = createConnection({ path });
    this.#socket.on("data", (data) => this.#receive(data));
    this.#socket.on("error", (error) => this.close(new LockError("disconnected", error.message)));
    this.#socket.on("end", () => this.close());
  }

  // Used by connect(). The handshake's duration is subtracted from every lease. Returns false if it took too long.
  async greet(name) {
    await once(this.#socket, "connect");
    const greeted = earliest();
    return this.#ask(0, ["vsync", 1, { name, strict: true }], (welcome) => {
      this.#page = openSync(welcome.page, "r");
      const page = readPage(this.#page);
      if (page) this.#shift = greeted - page.written;
      return page !== null && latest() - greeted < welcome.lease_us / 4;
    });
  }

  /**
   * Wait for a lock. `timeoutMs: 0` tries once, and may fail with "again". The lockspace must already exist.
   * The result has `fence` (a BigInt), `valid`, `signal` and `release()`. Release it even if it is lost.
   */
  async lock(name, { mode = "EX", space = "default", timeoutMs = Infinity, ...unknown } = {}) {
    if (Object.keys(unknown).length) throw new LockError("unknown_argument", Object.keys(unknown).join(", "));
    if (!MODES.includes(mode) || !(timeoutMs >= 0)) throw new LockError("invalid", "wrong mode or time-out");
    const h = ++this.#count;
    const lock = { space, loss: new AbortController() };
    const { signal } = lock.loss;
    const release = async () => {
      this.#lose(h, new LockError("unlocked", "the lock was released")); // stop using it, then tell the daemon
      await within(ANSWER_MS, this.#request("unlock", { h })).catch(() => {}); // it may already be lost
    };
    const take = async () => {
      if (space !== "default") await this.#request("space_open", { space });
      signal.throwIfAborted();
      // All tasks share the session, so a task that waits for another task is not deadlocked. Hence nodlckwt.
      const request = { h, name, space, mode: MODES.indexOf(mode), nodlckwt: true, noqueue: timeoutMs === 0 };
      const fence = await this.#request("lock", request, (grant) => {
        lock.generation = BigInt(grant.generation);
        return BigInt(grant.fence);
      });
      while (!this.#leftMs(h) && !signal.aborted) await sleep(10); // a grant can come without a lease
      this.#watch(h);
      signal.throwIfAborted();
      return fence;
    };
    this.#locks.set(h, lock);
    try {
      const fence = await within(timeoutMs || ANSWER_MS, take());
      const check = () => this.#check(h) > 0;
      return { fence, signal, release, get valid() { return check(); } };
    } catch (error) {
      release(); // this withdraws the request, or releases a grant that is on its way
      throw error;
    }
  }

  /** Close the session and release all its locks. */
  close(reason = new LockError("disconnected", "the connection has ended")) {
    if (this.#ended) return;
    this.#ended = reason;
    for (const h of this.#locks.keys()) this.#lose(h, reason);
    for (const { reject } of this.#waiting.values()) reject(reason);
    this.#socket.destroy();
    if (this.#page !== undefined) closeSync(this.#page);
  }

  // How long a lock is still valid: 0 if it is suspended or lost. The page is read before the clock.
  #leftMs(h) {
    const lock = this.#locks.get(h);
    const page = lock && !this.#ended && readPage(this.#page);
    if (!page) return 0;
    const now = latest();
    if (page.written + this.#shift > now) this.close(new LockError("clock", "the daemon's clock has jumped"));
    else if (page.generation !== lock.generation) this.#lose(h, new LockError("lost", "all locks have ended"));
    else return Math.max(0, Number(page.deadline + this.#shift - now) / 1000);
    return 0;
  }

  #check(h) {
    const left = this.#leftMs(h);
    if (!left) this.#lose(h, this.#ended ?? new LockError("expired", "the lease has run out"));
    return left;
  }

  // The daemon sends nothing when a lease expires, so check again no later than the deadline.
  #watch(h) {
    const left = this.#check(h);
    if (left) this.#locks.get(h).timer = setTimeout(() => this.#watch(h), Math.min(left, CHECK_MS));
  }

  #lose(h, reason) {
    const lock = this.#locks.get(h);
    this.#locks.delete(h);
    clearTimeout(lock?.timer);
    lock?.loss.abort(reason);
  }

  #request(verb, args, onReply = () => {}) {
    const id = ++this.#count;
    return this.#ask(id, [id, "dlm", verb, args], onReply);
  }

  // `onReply` runs before the next frame is handled. Code after an `await` would run too late for that.
  #ask(id, frame, onReply) {
    return new Promise((resolve, reject) => {
      if (this.#ended) throw this.#ended;
      const body = encode(frame);
      this.#socket.write(Buffer.concat([head(0, body.length).subarray(1), body]));
      this.#waiting.set(id, { accept: (result) => resolve(onReply(result)), reject });
    });
  }

  #receive(data) {
    this.#input = Buffer.concat([this.#input, data]);
    try {
      while (!this.#ended && this.#input.length >= 4) {
        const end = 4 + this.#input.readUInt32BE();
        if (this.#input.length < end) break;
        this.#handle(decode(this.#input.subarray(4, end)));
        this.#input = this.#input.subarray(end);
      }
    } catch (error) {
      this.close(error);
    }
  }

  #handle([first, second, third, data]) {
    if (first === "error") throw new LockError(second, third);
    if (first === 0) return second === "dlm" && this.#push(third, data);
    const id = first === "welcome" ? 0 : first;
    if (second) this.#waiting.get(id)?.accept(third);
    else this.#waiting.get(id)?.reject(new LockError(third.code, third.message));
    this.#waiting.delete(id);
  }

  #push(kind, data) {
    if (kind === "lost") {
      this.#lose(data.h, new LockError(data.reason, "the lock is lost"));
      // Always confirm, even for an unknown handle. Otherwise the lease of our other locks is no longer renewed.
      if (data.reason === "broken") this.#request("confirm_break", { h: data.h }).catch(() => {});
    } else if (kind === "space_lost") {
      for (const [h, { space, generation }] of this.#locks) {
        const granted = generation !== undefined;
        if (granted && space === data.space) this.#lose(h, new LockError(data.reason, "the lockspace is gone"));
      }
    }
  }
}
