#!/usr/bin/env node
// A node for the workload broadcast. It repeats each message to each neighbour until that one confirms it.
// With the argument `wrong` it sends each message only once, so a partition loses messages.
const isWrong = process.argv.includes("wrong");
const messages = new Set();
const unconfirmed = new Map(); // for each neighbour, the messages that it may lack
let name;

const send = (dest, body) => console.log(JSON.stringify({ src: name, dest, body }));

function learn(message) {
  if (messages.has(message)) return;
  messages.add(message);
  for (const pending of unconfirmed.values()) pending.add(message);
}

const handlers = {
  init(body) {
    name = body.node_id;
  },
  topology(body) {
    for (const peer of body.topology[name]) unconfirmed.set(peer, new Set(messages));
  },
  broadcast: (body) => learn(body.message),
  read: () => ({ messages: [...messages] }),
  gossip(body, src) {
    body.messages.forEach(learn);
    send(src, { type: "confirm", messages: body.messages });
  },
  confirm(body, src) {
    for (const message of body.messages) unconfirmed.get(src)?.delete(message);
  },
};

setInterval(() => {
  for (const [peer, pending] of unconfirmed) {
    if (pending.size) send(peer, { type: "gossip", messages: [...pending] });
    if (isWrong) pending.clear();
  }
}, 50).unref();

require("readline")
  .createInterface({ input: process.stdin })
  .on("line", (line) => {
    const { src, body } = JSON.parse(line);
    const fields = handlers[body.type](body, src);
    if ("msg_id" in body) send(src, { type: `${body.type}_ok`, in_reply_to: body.msg_id, ...fields });
  });
