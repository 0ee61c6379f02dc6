// A lock client for Node.js 18 or newer on Linux, written from docs/ipc.md. Copy it; example.mjs shows its use.
//
// It connects to the daemon of this host, or over TLS to a node on another host.
//
// The client does not reconnect, cache locks or keep them across a daemon restart. When the connection closes, all
// its locks are lost, and you must connect again. A lock whose lease has expired is also permanently lost, because
// an AbortSignal fires only once. A remote client renews its lease in the event loop, so it loses its locks if your
// code blocks that loop for most of a lease, which is 2 s by default.
//
// Another program may acquire a lock as soon as the listeners of the lock's signal have returned. A signal cannot
// fire by itself while your code blocks the event loop, so check `valid` before each use. The process may still be
// paused right after that check, so also pass the fencing token, `fence`, to your storage.
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { closeSync, existsSync, openSync, readFileSync, readSync } from "node:fs";
import { createConnection } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { connect as connectTls } from "node:tls";

const MODES = ["NL", "CR", "CW", "PR", "PW", "EX"];
const DEFAULT_PORT = 7412;
const ANSWER_MS = 1000; // timeout for a reply that should be immediate, in case the daemon has stalled
const CHECK_MS = 100; // timers pause while the machine is suspended, so every timer must be short

/**
 * `code` is an error code or loss reason from docs/ipc.md, or "expired", "unlocked", "disconnected", "clock",
 * "certificate" or "draining".
 */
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

// Return the options for TLS with a client key, which trust only the nodes' certificate.
function tlsOptions(keyFile) {
  // The message does not repeat the value, in case that is the secret itself.
  if (!keyFile || !existsSync(keyFile)) throw new LockError("invalid", "a remote client needs the path of its key file");
  const [key, cert, ca] = readFileSync(keyFile, "latin1").match(/-----BEGIN [^]+?-----END [^-]+-----/g) ?? [];
  if (!ca) throw new LockError("invalid", `${keyFile} is not a client key`);
  const expected = new X509Certificate(ca).raw;
  // This replaces the check of the host name, because the certificate has none.
  const checkServerIdentity = (_, peer) =>
    expected.equals(peer.raw) ? undefined : new LockError("certificate", "it is not the one in the client key");
  return { key, cert, ca, checkServerIdentity, rejectUnauthorized: true, minVersion: "TLSv1.3" };
}

// Return a client for a new socket, or null if the handshake shows that another attempt would be better.
async function open(socket, program) {
  const client = new Client(socket);
  let good = false;
  try {
    good = await within(10 * ANSWER_MS, client.greet(program));
    return good ? client : null;
  } finally {
    if (!good) client.close();
  }
}

async function connectRemote(url, program) {
  const [, hosts, query] = url.match(/^vsync:\/\/([^?]*)\??(.*)$/);
  const options = tlsOptions(new URLSearchParams(query).get("key") ?? process.env.VSYNC_CLIENT_KEY);
  let failure = new LockError("draining", "all nodes are draining");
  for (const address of hosts.split(",")) {
    const { hostname, port } = new URL(`vsync://${address}`);
    const node = { host: hostname.replace(/^\[|\]$/g, ""), port: Number(port || DEFAULT_PORT) };
    try {
      const client = await open(connectTls({ ...options, ...node }).setNoDelay(), program);
      if (client) return client;
    } catch (error) {
      failure = error;
    }
  }
  throw failure;
}

/**
 * Connect to a daemon. `program` is what `dlm ls` shows. `url` is `unix://PATH` or a path for the daemon of this host,
 * or `vsync://HOST[:PORT],...?key=FILE` for the first of these nodes that accepts the client and is not draining.
 * Without `key`, $VSYNC_CLIENT_KEY must be the path of the key file.
 */
export async function connect(url = process.env.VSYNC_URL || "/run/vsync/vsyncd.sock", program = "node") {
  if (url.startsWith("vsync://")) return connectRemote(url, program);
  for (let tries = 0; tries < 3; tries++) {
    const client = await open(createConnection({ path: url.replace(/^unix:\/\//, "") }), program);
    if (client) return client;
  }
  throw new LockError("clock", "the daemon answers too slowly to compare its clock with ours");
}

class Client {
  #socket; #isRemote; #ended;
  #page; #shift; // of a local client
  #lease = { generation: 0n, deadline: 0n }; // of a remote client, like the next field
  #renewal; // { timer, intervalMs, timeout, leasedAt }, from the welcome on
  #input = Buffer.alloc(0);
  #count = 0; // for request ids and handles, so that none is used twice
  #waiting = new Map(); // request id (0: the greeting) -> { accept, reject }
  #locks = new Map(); // handle -> { space, loss, generation, timer }, from request to release or loss

  constructor(socket) {
    this.#socket = socket;
    this.#isRemote = Boolean(socket.encrypted);
    this.#socket.on("data", (data) => this.#receive(data));
    this.#socket.on("error", (error) => this.close(new LockError("disconnected", error.message)));
    this.#socket.on("end", () => this.close());
  }

  // Used by connect(). Returns false if a remote node is draining, or if a local handshake took too long, because
  // its duration is subtracted from every lease.
  async greet(name) {
    await once(this.#socket, this.#isRemote ? "secureConnect" : "connect");
    const greeted = earliest();
    return this.#ask(0, ["vsync", 1, { name, strict: true }], (welcome) => {
      if (this.#isRemote) {
        this.#request("reads_marks", { in_order: true }).catch(() => {});
        this.#renewal = { intervalMs: welcome.lease_us / 8000, timeout: 2 * welcome.lease_us, leasedAt: latest() };
        this.#renew();
        return welcome.wanted;
      }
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
    if (this.#page !== undefined) closeSync(this.#page);
    if (this.#renewal) this.#sayBye();
    else this.#socket.destroy();
  }

  // Without "bye", the node retains our locks until the lease has expired. It closes the connection in response.
  #sayBye() {
    clearTimeout(this.#renewal.timer);
    if (this.#socket.writable) this.#send(["bye"]);
    setTimeout(() => this.#socket.destroy(), ANSWER_MS).unref();
  }

  #renew() {
    const { intervalMs, timeout, leasedAt } = this.#renewal;
    if (earliest() - leasedAt > timeout) return this.close(new LockError("disconnected", "the node gives no lease"));
    this.#send(["lease", earliest()]);
    this.#renewal.timer = setTimeout(() => this.#renew(), intervalMs);
  }

  #renewed([asked, generation, span, lease, timeout]) {
    // A span of 0 means no lease. `asked` can then lie in the future.
    const deadline = span ? BigInt(asked) + (BigInt(span) * 99n) / 101n : 0n;
    this.#lease = { generation: BigInt(generation), deadline };
    Object.assign(this.#renewal, { intervalMs: lease / 8000, timeout });
    if (span) this.#renewal.leasedAt = latest();
  }

  // Return the current generation and the deadline on our clock, or null if they are unknown.
  #readLease() {
    if (this.#isRemote) return this.#lease;
    const page = readPage(this.#page);
    if (!page) return null;
    if (page.written + this.#shift > latest()) this.close(new LockError("clock", "the daemon's clock has jumped"));
    else return { generation: page.generation, deadline: page.deadline + this.#shift };
    return null;
  }

  // How long a lock is still valid: 0 if it is suspended or lost. The lease is read before the clock.
  #leftMs(h) {
    const lock = this.#locks.get(h);
    const lease = lock && !this.#ended && this.#readLease();
    if (!lease) return 0;
    if (lease.generation === lock.generation) return Math.max(0, Number(lease.deadline - latest()) / 1000);
    const isLeaseLate = this.#isRemote && lease.generation < lock.generation; // it follows the grant
    if (!isLeaseLate) this.#lose(h, new LockError("lost", "all locks have ended"));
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
      this.#send(frame);
      this.#waiting.set(id, { accept: (result) => resolve(onReply(result)), reject });
    });
  }

  #send(frame) {
    const body = encode(frame);
    this.#socket.write(Buffer.concat([head(0, body.length).subarray(1), body]));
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

  #handle(frame) {
    const [first, second, third, data] = frame;
    if (first === "lease") return this.#renewed(frame.slice(1));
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
