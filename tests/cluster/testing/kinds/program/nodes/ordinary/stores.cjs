// A single node for `g-set` with a journal: `stores.cjs [what it leaves out: sync, waiting, await, callback]`.
const fs = require("node:fs");

const without = process.argv.slice(2);
const path = `${process.env.RAFTDECK_NODE_DIR}/set`;
const stored = fs.readFileSync(path, { encoding: "utf8", flag: "a+" });
const whole = stored.split("\0")[0].replace(/[^\n]*$/, "");
fs.truncateSync(path, whole.length);
const elements = whole.split("\n").slice(0, -1).map(Number);

async function main() {
  const file = await fs.promises.open(path, "a");
  for await (const line of require("node:readline").createInterface({ input: process.stdin })) {
    const { src, dest, body } = JSON.parse(line);
    const reply = { type: `${body.type}_ok`, in_reply_to: body.msg_id };
    if (body.type === "read") reply.value = elements;
    const answer = () => console.log(JSON.stringify({ src: dest, dest: src, body: reply }));
    if (without.includes("waiting")) answer();
    if (body.type === "add") {
      await file.write(`${body.element}\n`);
      if (without.includes("await")) file.sync();
      else if (without.includes("callback")) fs.fdatasync(file.fd, () => {});
      else if (!without.includes("sync")) await file.sync();
      elements.push(body.element);
    }
    if (!without.includes("waiting")) answer();
  }
}

main();
