#!/usr/bin/env node
// A node for unique-ids that reads chunks and changes globals. An id shows every clock and generator.
const assert = require("assert");
const crypto = require("crypto");
const { once } = require("events");
const sleep = require("util").promisify(setTimeout);

assert(!globalThis.rest && ![].last && !process.env.HAS_LIVED && !process.listenerCount("SIGHUP"));
globalThis.rest = " ";
process.env.HAS_LIVED = "yes";
process.on("SIGHUP", () => process.exit());
Array.prototype.last = function () {
  return this[this.length - 1];
};

async function newId() {
  const before = Date.now();
  clearTimeout(Number(setTimeout(assert.fail, 1)));
  await sleep(10);
  await once(AbortSignal.timeout(10), "abort");
  await require("fs/promises").stat(__filename);
  assert(new Date() - before >= 18);
  const clocks = [Date(), performance.now(), process.hrtime(), process.uptime(), process.pid];
  const draws = [Math.random(), crypto.randomUUID(), crypto.randomInt(1e9), crypto.randomBytes(4)];
  return JSON.stringify([clocks, draws, crypto.getRandomValues(new Uint32Array(2))]);
}

async function answer({ src, dest, body }) {
  const reply = { type: `${body.type}_ok`, in_reply_to: body.msg_id };
  if (body.type === "generate") reply.id = await newId();
  process.stdout.write(`${JSON.stringify({ src: dest, dest: src, body: reply })}\n`);
}

if (require.main === module) {
  process.stdin.setEncoding("utf8").on("data", (chunk) => {
    const lines = (rest + chunk).split("\n");
    rest = ` ${lines.last()}`;
    for (const line of lines.slice(0, -1)) answer(JSON.parse(line));
  });
}
