// Runs an unchanged Node.js program on virtual time: `node --require nodejs.cjs SCRIPT`.
//
// Timers, clocks, randomness and stdin are replaced, so nothing keeps the event loop alive. Node.js
// then emits `beforeExit` exactly when the program waits, and that ends a step.
//
// A new process or worker for each life would cost more than the rest of a seed. So a reset restores
// the global objects, and loads all modules again. Where that cannot work, no reset is offered:
// if the program reads stdin with `readSync`, loads an ES module with `require`, is started with
// `--import` or `--require`, or defines a global property that cannot be deleted.
"use strict";

const { AsyncResource } = require("node:async_hooks");
const crypto = require("node:crypto");
const fs = require("node:fs");
const Module = require("node:module");
const { Readable, Writable } = require("node:stream");
const timers = require("node:timers");
const timerPromises = require("node:timers/promises");
const { pathToFileURL } = require("node:url");
const util = require("node:util");
const workers = require("node:worker_threads");

const NODE_MIN = 26;
const EPOCH_MS = 1.7e12;
const POLLS_MAX = 200_000; // so many without a wait show a polling loop; they take up to a second
const SLOW_POLLS = 2000; // so many are enough in a step that would soon fail as a hang
const SLOW_STEP_US = 1.5e6; // of CPU time
const LOOP_POLLS = 32; // from then on, time passes after so many without output
const BLOCKING_POLLS = 1000; // a loop that makes so many more never returns to the event loop
const PAUSE_MS_MAX = 8; // time passes by a quarter of the time since the last message, up to this
const UNSENT = "\nraftdeck: unsent output: "; // see runtimes.py
const ADAPTER_ERROR = "\nraftdeck: the adapter failed: "; // see cluster/external/maelstrom/program.py
const UNSENT_BYTES = 4 << 10;
const LIVES_MAX = 200; // of one process, because Node.js never frees an ES module
const PORT_TURNS = 2; // of the event loop, until the other port has got a message or closed
const DELAY_MAX = 2 ** 31 - 1;
const CHUNK_BYTES = 64 << 10;
const IS_PROBE = "RAFTDECK_PROBE" in process.env; // see choice.py
const IS_WATCHED = "RAFTDECK_WATCHED" in process.env; // see processes.py
const HELD_BYTES_MAX = IS_WATCHED ? CHUNK_BYTES : 8 << 10; // see python/lockstep.py
const FIRST_POLLS_MAX = "RAFTDECK_POLLS" in process.env ? LOOP_POLLS : POLLS_MAX;

const { readSync, writeSync } = fs;
const { setImmediate, clearImmediate } = timers;
const { exit } = process;
const chunk = Buffer.alloc(CHUNK_BYTES);
let lives = 0;
let life;
let canReset = true;

function refuse(why) {
  const calls = new Error().stack.split("\n").slice(1);
  const own = calls.filter((call) => !call.includes(__filename) && !call.includes("node:"));
  writeAll(2, `\nraftdeck cannot simulate this: ${why}\n${own.slice(0, 3).join("\n")}`);
  process.removeAllListeners("exit");
  exit(1);
}

/** End the process with an error that is not the program's. The run then has no verdict. */
function fail(error) {
  writeAll(2, `${ADAPTER_ERROR}${String(error.stack).split("\n").slice(0, 4).join("\n")}\n`);
  process.removeAllListeners("exit");
  exit(1);
}

/** The adapter's answers to wrong arguments have a code, as in Node.js. Its other errors are its own. */
function check(error) {
  if (!util.types.isNativeError(error) || error.code || isOverflow(error)) return;
  const origin = /^ +at .*:\d+:\d+\)?$/m.exec(error.stack)?.[0];
  if (origin?.includes(__filename)) fail(error);
}

function isOverflow(error) {
  return error instanceof RangeError && /call stack|string length/.test(error.message);
}

/** Return a function that checks each error of the given one, before the program can catch it. */
function guarded(call) {
  return function (...args) {
    try {
      return call.apply(this, args);
    } catch (error) {
      check(error);
      throw error;
    }
  };
}

function guardAll(functions) {
  return Object.fromEntries(Object.entries(functions).map(([name, call]) => [name, guarded(call)]));
}

function refuseEscapes() {
  const forbid = (owner, names, why) => {
    for (const name of names) {
      owner[name] = function () {
        refuse(why);
      };
    }
  };
  const socket = "it uses a socket; send all messages through stdin and stdout";
  forbid(require("node:net").Socket.prototype, ["connect"], socket);
  forbid(require("node:net").Server.prototype, ["listen"], socket);
  forbid(require("node:dgram"), ["createSocket"], socket);
  forbid(globalThis, ["fetch"], socket);
  forbid(
    require("node:child_process"),
    ["spawn", "spawnSync", "exec", "execSync", "execFile", "execFileSync", "fork"],
    "it starts another process; do that work in the node's own process",
  );
  forbid(workers, ["Worker"], "it starts a worker thread; do that work in the main thread");
  const { wait } = Atomics; // Node.js itself calls it, without a timeout
  Atomics.wait = (array, index, value, timeout) =>
    timeout
      ? refuse("it sleeps with Atomics.wait; use setTimeout")
      : wait(array, index, value, timeout);
}

// ---- The exchange with the simulator ----

function writeAll(fd, text) {
  const bytes = Buffer.from(text);
  for (let at = 0; at < bytes.length;) at += writeSync(fd, bytes, at);
}

/** The simulator sends nothing more before `done`, so a line ends where a read does. */
function readLine() {
  const parts = [];
  for (;;) {
    const size = readSync(0, chunk, 0, CHUNK_BYTES, null);
    if (size === 0) exit(0);
    const isLast = chunk[size - 1] === 10;
    if (isLast && parts.length === 0) return chunk.toString("utf8", 0, size);
    parts.push(Buffer.from(chunk.subarray(0, size)));
    if (isLast) return Buffer.concat(parts).toString();
  }
}

/** Write the program's complete lines, and then `last`. */
function flush(last = "") {
  const end = life.output.lastIndexOf("\n") + 1;
  writeAll(1, life.output.slice(0, end) + last);
  life.output = life.output.slice(end);
}

/** End this step, and wait for the next. Return its message if that is a new `init`. */
function nextStep(wake, offersReset = canReset) {
  try {
    return exchange(wake, offersReset);
  } catch (error) {
    if (isOverflow(error)) throw error;
    fail(error);
  }
}

function exchange(wake, offersReset) {
  const mark = IS_PROBE ? `,"msg_id":${life.pollsMax === LOOP_POLLS ? -2 : -1}` : "";
  const body = `{"type":"done","wake":${wake},"reset":${offersReset}${mark}}`;
  flush(`{"src":"${life.name}","dest":"raftdeck","body":${body}}\n`);
  const line = readLine();
  if (line.includes('"node_ids"')) {
    const message = JSON.parse(line);
    if (message.body.type === "init" && "seed" in message.body) return message;
  }
  const end = line.lastIndexOf(',"now":');
  life.now = Number(line.slice(end + ',"now":'.length, -2));
  life.polls = 0;
  life.steps += 1;
  if (line.startsWith('{"src":"raftdeck"')) return null;
  const input = Buffer.from(`${line.slice(0, end)}}\n`);
  life.input = life.input ? Buffer.concat([life.input, input]) : input;
  life.active = life.now;
  return null;
}

/** Give the waiting program its next event. */
function advance() {
  if (life.turns > 0) return void (life.turns -= 1);
  const isDue = () => life.timers[0]?.due <= life.now;
  while (!life.input && !isDue()) {
    if (life.steps === 0 && lives === 1) canReset &&= isRestorable();
    const init = nextStep(life.timers[0]?.due ?? null);
    if (init) return reset(init);
  }
  if (isDue()) return life.timers[0].fire();
  const { input } = life;
  life.input = null;
  life.stdin.push(input);
  for (const timer of life.timers.filter(({ isPoll }) => isPoll)) timer.hurry();
}

/** A program that blocks in a read runs no timers, and its stack cannot be reset. */
function readStdinSync(buffer, ...rest) {
  const options = typeof rest[0] === "object" ? rest[0] : { offset: rest[0], length: rest[1] };
  const { offset = 0, length = buffer.length - offset } = options ?? {};
  canReset = false;
  life.input ??= life.stdin.read();
  if (!life.input && life.isNonBlocking) {
    life.pollsMax = LOOP_POLLS;
    life.polls += LOOP_POLLS; // an exception is slow
    pauseBlockingLoop();
    const error = new Error("EAGAIN: resource temporarily unavailable, read");
    if (!life.input) throw Object.assign(error, { code: "EAGAIN", syscall: "read" });
  }
  while (!life.input) nextStep(null);
  const size = life.input.copy(buffer, offset, 0, length);
  life.input = size < life.input.length ? life.input.subarray(size) : null;
  return size;
}

/** While another thread works on a file, real time would decide whether a message precedes its sync. */
function canSendNow() {
  const isFileRequest = (name) => name.includes("Req");
  return life.output.startsWith("{") && !process.getActiveResourcesInfo().some(isFileRequest);
}

/**
 * Let a sync on another thread begin only after the caller has run on, and has sent its messages.
 * A power cut before the sync then finds an answer that did not wait for it.
 */
function delaySyncs() {
  const later = (start) =>
    setImmediate(() => {
      if (canSendNow()) flush();
      start();
    });
  for (const name of ["fsync", "fdatasync"]) {
    const sync = fs[name];
    fs[name] = (...args) => void later(() => sync(...args));
  }
  const { open } = fs.promises;
  fs.promises.open = async (...args) => {
    const file = await open(...args);
    const { close } = file;
    let syncs = null; // as in Node.js, close() waits for them
    for (const name of ["sync", "datasync"]) {
      const sync = file[name].bind(file);
      file[name] = () => {
        const result = new Promise((resolve) => later(() => resolve(sync())));
        syncs = Promise.allSettled([result]);
        return result;
      };
    }
    file.close = () => (syncs ? syncs.then(() => close.call(file)) : close.call(file));
    return file;
  };
}

function showUnsent() {
  const last = life.output.slice(-UNSENT_BYTES).replaceAll("\n", "\r");
  if (last) writeAll(2, `${UNSENT}${last}\n`);
}

function replaceStreams() {
  const collect = (text) => {
    life.output += text;
    life.polls = 0;
    life.active = life.now;
    if (life.output.length > HELD_BYTES_MAX || (IS_WATCHED && canSendNow())) flush();
  };
  const writable = (fd, take) => {
    const write = (text, _encoding, done) => {
      take(text);
      done();
    };
    const _handle = { fd, setBlocking: () => 0 }; // programs use it to keep their output whole
    return Object.assign(new Writable({ write, decodeStrings: false }), { fd, _handle });
  };
  const stdout = writable(1, guarded(collect));
  const stderr = writable(2, (text) => writeAll(2, text));
  Object.defineProperties(process, {
    stdin: { get: () => life.stdin },
    stdout: { get: () => stdout },
    stderr: { get: () => stderr },
  });
  const { createReadStream, openSync, read } = fs;
  fs.createReadStream = (path, options) => {
    if (path !== "/dev/stdin" && options?.fd !== 0) return createReadStream(path, options);
    const encoding = typeof options === "string" ? options : options?.encoding;
    return encoding ? life.stdin.setEncoding(encoding) : life.stdin;
  };
  fs.openSync = (path, ...rest) => {
    if (path !== "/dev/stdin") return openSync(path, ...rest);
    life.isNonBlocking = Boolean(rest[0] & fs.constants.O_NONBLOCK);
    return 0;
  };
  fs.readSync = guarded((fd, ...rest) =>
    fd === 0 ? readStdinSync(...rest) : readSync(fd, ...rest),
  );
  fs.read = new Proxy(read, {
    apply: (_read, _this, args) =>
      args[0] === 0 ? refuse("it reads stdin with fs.read; use process.stdin") : read(...args),
  });
}

/** A port with a listener would keep the event loop alive, so that no step ends. */
function replaceChannels() {
  const release = (port) => {
    port.unref();
    port.ref = () => {};
    for (const name of ["postMessage", "close"]) {
      const call = port[name];
      port[name] = (...args) => {
        life.turns = PORT_TURNS;
        return call.apply(port, args);
      };
    }
  };
  globalThis.MessageChannel = workers.MessageChannel = new Proxy(MessageChannel, {
    construct: (...args) => {
      const channel = Reflect.construct(...args);
      [channel.port1, channel.port2].forEach(release);
      return channel;
    },
  });
}

// ---- Time ----

/** The clock stands still after SLOW_POLLS readings, so a loop that waits cannot see how long this takes. */
function pollsSlowly() {
  if (life.polls === 1) life.cpu = null;
  if (life.polls < SLOW_POLLS / 2 || life.polls % 64) return false;
  const { user, system } = process.cpuUsage((life.cpu ??= process.cpuUsage()));
  return life.polls > SLOW_POLLS && user + system > SLOW_STEP_US;
}

/** Count a poll. Return how much time must pass now because the program polls in a loop, or 0. */
function countPoll(slack = 0) {
  if (++life.polls <= life.pollsMax + slack && !pollsSlowly()) return 0;
  life.pollsMax = LOOP_POLLS;
  return Math.max(1, Math.min(Math.floor((life.now - life.active) / 4), PAUSE_MS_MAX));
}

/** Count a poll of a loop that may block the event loop. Its stack cannot be reset. */
function pauseBlockingLoop() {
  const pause = countPoll(BLOCKING_POLLS);
  if (pause) nextStep(life.now + pause, false);
}

/** In a polling loop, the call waits for the next message, or until some time has passed. */
function setImmediateOrPause(call, ...args) {
  const pause = countPoll();
  if (!pause) return setImmediate(call, ...args);
  return Object.assign(new Timeout(call, pause, args, { repeats: false }), { isPoll: true });
}

/** Return the time in ms. A reading takes 1 µs, because programs use timestamps as unique ids. */
const readClock = guarded(() => {
  pauseBlockingLoop();
  life.micros = Math.min(Math.max(life.micros + 1, life.now * 1000), (life.now + 2) * 1000);
  return life.micros / 1000;
});

function wrongType(text) {
  return Object.assign(new TypeError(text), { code: "ERR_INVALID_ARG_TYPE" });
}

class Timeout {
  #call;
  #delay;
  #repeats;
  #id = ++life.timerIds;
  #hasRef = true;

  constructor(callback, delay, args, { repeats }) {
    if (typeof callback !== "function") throw wrongType("The callback must be a function");
    const context = new AsyncResource("Timeout"); // AsyncLocalStorage follows it
    this.#call = () => context.runInAsyncScope(callback, this, ...args);
    this.#delay = delay >= 1 && delay <= DELAY_MAX ? Math.trunc(delay) : 1;
    this.#repeats = repeats;
    this.refresh();
  }

  refresh() {
    if (!this.#call) return this;
    this.#remove();
    this._destroyed = false;
    this.due = life.now + this.#delay;
    life.timers.splice(life.timers.findLastIndex(({ due }) => due <= this.due) + 1, 0, this);
    return this;
  }

  hurry() {
    this.#delay = 0;
    this.refresh();
  }

  fire() {
    if (this.#repeats) this.refresh();
    else this.#remove();
    try {
      this.#call();
    } finally {
      if (!this.#repeats) this._destroyed = this.due <= life.now || !this.#call;
    }
  }

  close() {
    this.#remove();
    this.#call = null;
    this._destroyed = true;
    return this;
  }

  [Symbol.dispose]() {
    this.close();
  }

  get _idleTimeout() {
    return this.#call ? this.#delay : -1;
  }

  ref() {
    this.#hasRef = true;
    return this;
  }

  unref() {
    this.#hasRef = false;
    return this;
  }

  hasRef() {
    return this.#hasRef;
  }

  [Symbol.toPrimitive]() {
    return this.#id;
  }

  #remove() {
    const at = life.timers.indexOf(this);
    if (at >= 0) life.timers.splice(at, 1);
  }
}

function clearTimer(timer) {
  if (timer instanceof Timeout) timer.close();
  else if (timer) life.timers.find((one) => Number(one) === Number(timer))?.close();
}

function sleep(delay, value, { signal } = {}) {
  return new Promise((resolve, reject) => {
    const finish = () => {
      timer.close();
      signal?.removeEventListener("abort", finish);
      if (!signal?.aborted) return resolve(value);
      const error = new Error("The operation was aborted", { cause: signal.reason });
      reject(Object.assign(error, { name: "AbortError", code: "ABORT_ERR" }));
    };
    const timer = new Timeout(finish, delay, [], { repeats: false });
    if (signal?.aborted) finish();
    else signal?.addEventListener("abort", finish);
  });
}

async function* sleepRepeatedly(delay = 1, value, options) {
  for (let due = life.now + delay; ; due = Math.max(due + delay, life.now)) {
    yield await sleep(due - life.now, value, options);
  }
}

function replaceTimers() {
  const functions = guardAll({
    setTimeout: (call, delay, ...args) => new Timeout(call, delay, args, { repeats: false }),
    setInterval: (call, delay, ...args) => new Timeout(call, delay, args, { repeats: true }),
    clearTimeout: clearTimer,
    clearInterval: clearTimer,
    setImmediate: setImmediateOrPause,
    clearImmediate: (one) => (one instanceof Timeout ? one.close() : clearImmediate(one)),
  });
  const promiseImmediate = timerPromises.setImmediate;
  timerPromises.setImmediate = (value, options) => {
    const pause = countPoll();
    return pause ? sleep(pause, value, options) : promiseImmediate(value, options);
  };
  timerPromises.scheduler.yield = () => timerPromises.setImmediate();
  functions.setTimeout[util.promisify.custom] = sleep;
  functions.setImmediate[util.promisify.custom] = timerPromises.setImmediate;
  Object.assign(globalThis, functions);
  Object.assign(timers, functions);
  Object.assign(timerPromises, { setTimeout: sleep, setInterval: sleepRepeatedly });
  timerPromises.scheduler.wait = (delay, options) => sleep(delay, undefined, options);
  AbortSignal.timeout = (delay) => {
    const controller = new AbortController();
    const reason = new DOMException("The operation was aborted due to timeout", "TimeoutError");
    functions.setTimeout(() => controller.abort(reason), delay);
    return controller.signal;
  };
}

function replaceClocks() {
  const now = () => EPOCH_MS + Math.floor(readClock());
  Date.now = now;
  globalThis.Date = Date.prototype.constructor = new Proxy(Date, {
    apply: (RealDate) => new RealDate(now()).toString(),
    construct: (RealDate, args, target) =>
      Reflect.construct(RealDate, args.length ? args : [now()], target),
  });
  const instant = () =>
    new Temporal.Instant(BigInt(EPOCH_MS * 1000 + Math.round(readClock() * 1000)) * 1000n);
  const zoned = (zone = Temporal.Now.timeZoneId()) => instant().toZonedDateTimeISO(zone);
  if (globalThis.Temporal) {
    // Node.js can be built without it.
    Object.assign(Temporal.Now, {
      instant,
      zonedDateTimeISO: zoned,
      plainDateTimeISO: (zone) => zoned(zone).toPlainDateTime(),
      plainDateISO: (zone) => zoned(zone).toPlainDate(),
      plainTimeISO: (zone) => zoned(zone).toPlainTime(),
    });
  }
  performance.now = () => readClock() - life.start;
  Object.defineProperty(performance, "timeOrigin", { get: () => EPOCH_MS + life.start });
  process.uptime = () => performance.now() / 1000;
  process.hrtime = ([seconds, nanos] = [0, 0]) => {
    const elapsed = Math.round(readClock() * 1e6) - seconds * 1e9 - nanos;
    return [Math.floor(elapsed / 1e9), elapsed % 1e9];
  };
  process.hrtime.bigint = () => BigInt(Math.round(readClock() * 1e6));
}

// ---- Randomness ----

/** Return the next bytes of a key stream. Unlike a small generator, it never repeats a UUID. */
function randomBytes(size) {
  if (life.entropy.length < size) life.entropy = life.cipher.update(Buffer.alloc(size + 1024));
  const bytes = life.entropy.subarray(0, size);
  life.entropy = life.entropy.subarray(size);
  return bytes;
}

function replaceRandomness() {
  const random = guarded(() => randomBytes(6).readUIntLE(0, 6) / 2 ** 48);
  const between = (min, max) =>
    max === undefined ? between(0, min) : min + Math.floor(random() * (max - min));
  const fill = (target, offset = 0, size) => {
    if (target?.byteLength === undefined) throw wrongType("Expected a buffer");
    const unit = target.BYTES_PER_ELEMENT ?? 1;
    const all = Buffer.from(target.buffer ?? target, target.byteOffset, target.byteLength);
    randomBytes(size === undefined ? all.length : size * unit).copy(all, offset * unit);
    return target;
  };
  const uuid = (version) => {
    const bytes = randomBytes(16);
    if (version === 7) bytes.writeUIntBE(EPOCH_MS + Math.floor(readClock()), 0, 6);
    bytes[6] = (version << 4) | (bytes[6] & 0x0f);
    bytes[8] = 0x80 | (bytes[8] & 0x3f);
    return bytes.toString("hex").replace(/(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  };
  const randomUUID = () => uuid(4);
  const withCallback =
    (draw) =>
    (...args) =>
      typeof args.at(-1) === "function"
        ? process.nextTick(args.pop(), null, draw(...args))
        : draw(...args);
  Math.random = random;
  Object.assign(crypto.webcrypto, guardAll({ randomUUID, getRandomValues: fill }));
  const functions = guardAll({
    randomUUID,
    randomUUIDv7: () => uuid(7),
    randomBytes: withCallback((size) => fill(Buffer.alloc(size))),
    randomInt: withCallback(between),
    randomFill: withCallback(fill),
    randomFillSync: fill,
  });
  Object.assign(crypto, functions);
  const { pid, kill } = process;
  Object.defineProperty(process, "pid", { get: () => life.pid });
  process.kill = (target, signal) => kill(target === life.pid ? pid : target, signal);
}

// ---- Lives ----

const savedProperties = new Map();
const savedListeners = new Map();
const directory = process.cwd();

/** Save the global objects, the usual built-in modules, and their prototypes. */
function saveGlobals() {
  const globals = Object.values(Object.getOwnPropertyDescriptors(globalThis));
  const modules = [fs, util, crypto, timers, require("node:events"), require("node:readline")];
  const emitters = [process, process.stdout, process.stderr];
  const roots = [process.env, process.argv, ...emitters, ...modules];
  for (const root of [...roots, ...globals.map(({ value }) => value)]) {
    for (const owner of [root, root?.prototype].filter((one) => Object(one) === one)) {
      const describe = (key) => [key, Object.getOwnPropertyDescriptor(owner, key)];
      savedProperties.set(owner, new Map(Reflect.ownKeys(owner).map(describe)));
    }
  }
  for (const emitter of emitters) {
    savedListeners.set(emitter, new Set(emitter.eventNames().flatMap((x) => emitter.listeners(x))));
  }
}

function hasRequiredEsModule() {
  const isEsModule = ({ exports }) => util.types.isModuleNamespaceObject(exports);
  return Object.values(require.cache).some(isEsModule);
}

function isRestorable() {
  const canDelete = (owner, key) => Object.getOwnPropertyDescriptor(owner, key).configurable;
  const canRestore = ([owner, saved]) =>
    Reflect.ownKeys(owner).every((key) => saved.has(key) || canDelete(owner, key));
  return [...savedProperties].every(canRestore) && !hasRequiredEsModule();
}

function restoreGlobals() {
  for (const [emitter, saved] of savedListeners) {
    for (const event of emitter.eventNames()) {
      for (const one of emitter.listeners(event)) if (!saved.has(one)) emitter.off(event, one);
    }
  }
  for (const [owner, saved] of savedProperties) {
    for (const key of Reflect.ownKeys(owner)) {
      if (!saved.has(key)) Reflect.deleteProperty(owner, key);
    }
    saved.forEach((before, key) => {
      const after = Object.getOwnPropertyDescriptor(owner, key);
      if (!Object.is(after?.value, before.value) || after?.get !== before.get) {
        Reflect.defineProperty(owner, key, before);
      }
    });
  }
  process.chdir(directory);
}

// An ES module runs once for each URL, so each life gets its own URLs. The module still sees the
// plain one, because programs compare it with process.argv[1].
function registerModuleHooks() {
  const sources = new Map();
  const isImport = ({ conditions }) => conditions.includes("import");
  Module.registerHooks({
    resolve(specifier, context, next) {
      const found = next(specifier, context);
      if (!isImport(context) || !found.url.startsWith("file:")) return found;
      return { ...found, url: `${found.url.split("#")[0]}#${lives}` };
    },
    load(url, context, next) {
      if (!isImport(context)) return next(url, context);
      const [plain] = url.split("#");
      if (!sources.has(plain)) {
        const found = next(url, context);
        if (!found.format?.startsWith("module")) return found;
        const text = Buffer.from(found.source).toString().replace(/^#!/, "//");
        const meta = JSON.stringify({ url: plain, main: plain === entryUrl() });
        const source = `Object.assign(import.meta, ${meta});${text}`;
        sources.set(plain, { format: found.format, source, shortCircuit: true });
      }
      return sources.get(plain);
    },
  });
}

function beginLife(init) {
  const { now, ...envelope } = init;
  const { seed, ...body } = init.body;
  const key = crypto.createHash("sha256").update(String(seed)).digest();
  const stdin = new Readable({ read() {} });
  life = {
    name: envelope.dest,
    pid: 2 ** 23 + (seed >> 1), // above every real process id
    start: now,
    now,
    micros: 0,
    polls: 0,
    cpu: null, // the CPU time early in a long series of polls
    pollsMax: FIRST_POLLS_MAX,
    active: now, // the time of the last input or output
    isNonBlocking: false,
    steps: 0,
    turns: 0, // of the event loop, which must pass before the program counts as waiting
    timers: [], // in the order in which they fire
    timerIds: 0,
    cipher: crypto.createCipheriv("aes-256-ctr", key, Buffer.alloc(16)),
    entropy: Buffer.alloc(0),
    stdin: Object.assign(stdin, { fd: 0, ref: () => stdin, unref: () => stdin }),
    input: Buffer.from(`${JSON.stringify(IS_PROBE ? init : { ...envelope, body })}\n`),
    output: "",
  };
  lives += 1;
  canReset &&= lives < LIVES_MAX;
  Module.syncBuiltinESMExports();
}

function reset(init) {
  if (hasRequiredEsModule()) {
    refuse("it loads an ES module with require() after init; load it at the start, or import it");
  }
  const script = process.mainModule;
  restoreGlobals();
  for (const path of Object.keys(require.cache)) delete require.cache[path];
  if (lives === 1) registerModuleHooks();
  beginLife(init);
  if (script) runCommonJs(script);
  else import(entryUrl());
}

const entry = process.argv[1];
const entryUrl = () => pathToFileURL(require.resolve(entry)).href;

// A plain require() would make `require.main === module` false.
function runCommonJs(script) {
  const vm = require("vm");
  const { filename, path } = script;
  process.mainModule = require.cache[filename] = script;
  Object.assign(script, { exports: {}, children: [] });
  const run = vm.compileFunction(
    require("fs").readFileSync(filename, "utf8"),
    ["exports", "require", "module", "__filename", "__dirname"],
    { filename, importModuleDynamically: vm.constants.USE_MAIN_CONTEXT_DEFAULT_LOADER },
  );
  run.call(script.exports, script.exports, Module.createRequire(filename), script, filename, path);
}

function main() {
  if (parseInt(process.versions.node) < NODE_MIN) {
    refuse(`it runs on Node.js ${process.versions.node}; install Node.js ${NODE_MIN} or newer`);
  }
  process.env.UV_THREADPOOL_SIZE = "1"; // file operations then finish in the order of their calls
  canReset &&= !/\.[cm]?ts$/.test(entry);
  canReset &&= !process.execArgv
    .slice(2)
    .some((x) => /^(-r|--require|--import|--.*loader)/.test(x));
  replaceStreams();
  if (IS_WATCHED) delaySyncs();
  replaceChannels();
  replaceTimers();
  replaceClocks();
  replaceRandomness();
  refuseEscapes();
  process.on("beforeExit", () => setImmediate(advance));
  process.on("exit", showUnsent);
  process.on("uncaughtExceptionMonitor", check);
  process.on("newListener", (event, listener) => {
    // On real time, the open stdin prevents this event.
    if (event === "beforeExit") process.nextTick(() => process.off(event, listener));
  });
  beginLife(JSON.parse(readLine()));
  saveGlobals();
}

try {
  if (workers.isMainThread) main();
} catch (error) {
  fail(error);
}
