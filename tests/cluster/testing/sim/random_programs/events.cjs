// Runs a random program with promises, timers, immediates and streams for each seed that it is sent.
// See test_random_programs.py. Each scene asserts what Node.js promises, and returns a result that does not
// depend on the speed of the machine.
"use strict";

const assert = require("node:assert");
const { AsyncLocalStorage } = require("node:async_hooks");
const crypto = require("node:crypto");
const { EventEmitter, on, once } = require("node:events");
const fs = require("node:fs/promises");
const readline = require("node:readline");
const { Readable, Transform, Writable } = require("node:stream");
const { pipeline } = require("node:stream/promises");
const timers = require("node:timers/promises");
const { promisify } = require("node:util");
const zlib = require("node:zlib");

const LONG_MS = 60_000;
const SLACK_MS = 2; // of a timer that rounds
const storage = new AsyncLocalStorage();
let trace;

function generator(state) {
  const below = (count) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((Math.imul(state ^ (state >>> 15), 0x85ebca6b) >>> 0) / (2 ** 32 / count));
  };
  const pick = (...choices) => choices[below(choices.length)];
  const some = (make) => Array.from({ length: 1 + below(4) }, (_, at) => make(at));
  const fork = () => generator(below(2 ** 30));
  return { below, pick, some, fork, delay: () => pick(0, 1, 1.5, 2, "3", 5, 11, -1, undefined) };
}

async function pause(draw) {
  const [began, delay, context] = [performance.now(), draw.delay(), storage.getStore()];
  const after = (start) =>
    new Promise((resolve) => start(() => resolve(assert.equal(storage.getStore(), context))));
  trace.push(draw.below(1000));
  if (draw.below(3) === 0) {
    return draw.pick(
      () => after(process.nextTick),
      () => after(queueMicrotask),
      () => after(setImmediate),
      () => timers.setImmediate(),
      () => timers.scheduler.yield(),
      () => fs.stat(__filename),
      () => promisify(zlib.gzip)("text"),
      () => promisify(crypto.randomBytes)(8),
    )();
  }
  await draw.pick(
    () => after((done) => setTimeout(done, delay)),
    () => timers.setTimeout(Number(delay)),
    () => timers.scheduler.wait(Number(delay)),
    () => promisify(setTimeout)(Number(delay)),
    () => {
      const signal = AbortSignal.timeout(Math.max(0, Math.ceil(delay) || 0));
      return assert.rejects(timers.setTimeout(LONG_MS, 0, { signal }), { name: "AbortError" });
    },
  )();
  assert.ok(!(performance.now() - began < delay - SLACK_MS));
}

/** Ticks, microtasks and immediates have one exact order. */
function queues(draw) {
  const order = [];
  let [count, waiting] = [0, 0];
  return new Promise((resolve) => {
    const plan = (depth) => {
      const id = count++;
      if (draw.below(6) === 0) clearImmediate(setImmediate(() => order.push("cleared")));
      waiting += 1;
      const then = (call) => Promise.resolve().then(call);
      draw.pick(process.nextTick, queueMicrotask, setImmediate, then)(() => {
        order.push(id);
        if (depth < 3) draw.some(() => plan(depth + 1));
        if (--waiting === 0) resolve(order);
      });
    };
    draw.pick(setTimeout, setImmediate)(() => plan(0));
  });
}

/** Timers of one duration keep their order, and the microtasks of each run before the next. */
async function sameDelay(draw) {
  const [order, delay] = [[], draw.delay()];
  const started = draw.some((id) => {
    const fire = function (argument) {
      order.push(argument, this === timer);
      process.nextTick(() => order.push("tick"));
      Promise.resolve().then(() => order.push("promise"));
      if (draw.below(3) === 0) draw.pick(clearTimeout, clearInterval)(started[id + 1]);
    };
    const timer = setTimeout(fire, delay, id);
    return draw.pick(timer, Number(timer), String(Number(timer)));
  });
  await new Promise((resolve) => setTimeout(resolve, delay));
  return order;
}

async function intervals(draw) {
  const [began, delay, count] = [Date.now(), 1 + draw.below(4), 1 + draw.below(4)];
  let calls = 0;
  if (draw.below(2)) {
    for await (const value of timers.setInterval(delay, 7)) {
      await pause(draw);
      if ((calls += value / 7) === count) break;
    }
  } else {
    const start = draw.pick(setInterval, setTimeout);
    await new Promise((resolve) => {
      const tick = () => {
        if (++calls === count) resolve(clearInterval(timer));
        else if (start === setTimeout) timer.refresh();
      };
      const timer = start(tick, delay).unref();
    });
  }
  assert.ok(Date.now() - began >= count * (delay - 1) - SLACK_MS);
  await pause(draw);
  return calls;
}

/** Programs read these properties, although Node.js does not document them all. */
async function handles(draw) {
  const delay = 1 + draw.below(3);
  const [timer, interval] = [setTimeout(() => {}, delay), setInterval(() => {}, delay)];
  const state = () => [timer, interval].map((one) => [one._destroyed, one.hasRef()]);
  const states = [timer._idleTimeout, state()];
  await new Promise((resolve) => setTimeout(resolve, delay));
  await timers.setImmediate();
  states.push(state());
  const stop = draw.pick("close", Symbol.dispose);
  interval.unref()[stop]();
  return [...states, state()];
}

async function races(draw) {
  const work = async (own, id) => {
    await pause(own);
    if (own.below(3) === 0) throw new Error(`no ${id}`);
    return id;
  };
  const controller = new AbortController();
  const limit = timers.setTimeout(LONG_MS, "late", { signal: controller.signal });
  const all = Promise.allSettled(draw.some((id) => work(draw.fork(), id)));
  const results = await Promise.race([limit, all]);
  controller.abort();
  return results.map(({ value, reason }) => value ?? reason.message);
}

async function streams(draw) {
  const [lines, highWaterMark] = [[], 1 + draw.below(3)];
  const [giving, changing, taking] = [draw.fork(), draw.fork(), draw.fork()];
  async function* give() {
    for (const number of giving.some((at) => at)) yield await pause(giving).then(() => `${number}`);
  }
  const transform = (text, _, done) => pause(changing).then(() => done(null, `${text}!`), done);
  const write = (text, _, done) => pause(taking).then(() => done(void lines.push(text)), done);
  const options = { objectMode: true, highWaterMark };
  await pipeline(
    Readable.from(give()),
    new Transform({ ...options, transform }),
    new Writable({ ...options, write }),
  );
  return lines;
}

async function messages(draw) {
  const [emitter, { port1, port2 }] = [new EventEmitter(), new MessageChannel()];
  const [values, found] = [draw.some((at) => at), []];
  port2.on("message", (value) => emitter.emit("value", value));
  const send = async (own) => {
    for (const value of values) await pause(own).then(() => port1.postMessage(value));
  };
  const [received, sent] = [on(emitter, "value"), send(draw.fork())];
  for await (const [value] of received) if (found.push(value) === values.length) break;
  await sent;
  port1.close();
  await once(port2, "close");
  return found;
}

function nested(draw, depth = 0) {
  const scenes = [queues, sameDelay, intervals, handles, races, streams, messages];
  const play = async (scene, own) => {
    await pause(own);
    return scene(own, depth + 1);
  };
  const choose = () => draw.pick(...scenes, ...(depth < 2 ? [nested] : []));
  return Promise.all(draw.some(() => storage.run(draw.below(99), play, choose(), draw.fork())));
}

async function run(seed) {
  trace = [];
  try {
    return { result: await nested(generator(seed)), errors: [], trace: [...trace, Date.now()] };
  } catch (error) {
    return { result: null, errors: [error.stack], trace };
  }
}

readline.createInterface({ input: process.stdin }).on("line", async (line) => {
  const { src, dest, body } = JSON.parse(line);
  const fields = "program" in body ? await run(body.program) : {};
  const reply = { ...fields, type: `${body.type}_ok`, in_reply_to: body.msg_id };
  console.log(JSON.stringify({ src: dest, dest: src, body: reply }));
});
