// A node for `echo` that never sleeps, and answers each request 30 ms late: `polls.cjs WAY`.
const fs = require("node:fs");

const way = process.argv[2];
const waiting = [];

function receive(chunk) {
  for (const line of String(chunk).split("\n").slice(0, -1)) {
    waiting.push({ due: Date.now() + 30, ...JSON.parse(line) });
  }
  while (way === "clock" && waiting.length) turn();
}

function turn() {
  if (!(Date.now() >= waiting[0]?.due)) return;
  const { src, dest, body } = waiting.shift();
  const reply = { ...body, type: `${body.type}_ok`, in_reply_to: body.msg_id };
  console.log(JSON.stringify({ src: dest, dest: src, body: reply }));
}

function immediately() {
  turn();
  setImmediate(immediately);
}

async function promised() {
  for (;;) await require("node:timers/promises").setImmediate(turn());
}

if (way === "read") {
  const stdin = fs.openSync("/dev/stdin", fs.constants.O_RDONLY | fs.constants.O_NONBLOCK);
  for (const buffer = Buffer.alloc(1 << 16); ; turn()) {
    try {
      receive(buffer.subarray(0, fs.readSync(stdin, buffer)));
    } catch (error) {
      if (error.code !== "EAGAIN") throw error;
    }
  }
}
process.stdin.on("data", receive);
if (way === "immediate") immediately();
if (way === "promise") promised();
