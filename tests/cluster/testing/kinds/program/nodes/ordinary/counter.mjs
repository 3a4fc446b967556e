#!/usr/bin/env node
// A node for g-counter as an ES module, with top-level await. Its state is in a second module.
import { argv, stdin } from "node:process";
import { createInterface } from "node:readline";
import { setInterval, setTimeout } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { counts, merge, total } from "./counts.mjs";

const send = (src, dest, body) => console.log(JSON.stringify({ src, dest, body }));

async function gossip(name, peer) {
  await setTimeout(Math.random() * 100);
  for await (const type of setInterval(200, "merge")) send(name, peer, { type, counts });
}

if (import.meta.url === pathToFileURL(argv[1]).href) {
  for await (const line of createInterface({ input: stdin })) {
    const { src, dest, body } = JSON.parse(line);
    const reply = { type: `${body.type}_ok`, in_reply_to: body.msg_id };
    for (const peer of body.node_ids ?? []) if (peer !== dest) gossip(dest, peer);
    if (body.type === "add") counts[dest] = (counts[dest] ?? 0) + body.delta;
    if (body.type === "read") reply.value = total();
    if (body.type === "merge") merge(body.counts);
    else send(dest, src, reply);
  }
}
