#!/usr/bin/env node
// A correct Raft for lin-kv that differs from the reference wherever Raft allows it. No check may fail it.
//
// It has pre-vote (thesis §9.6), check-quorum (§6.2), a no-op at each election and ReadIndex (§6.4). The leader
// pipelines, and sends entries before its own sync (§10.2.1). Followers forward requests. A status does not wait
// for a sync. Messages and fields have other names: a term is an `epoch`.
"use strict";

const BEAT_MS = 70;
const ELECTION_MS = 350; // a timeout is drawn between this and twice as much
const BATCH_MAX = 16;

let now = () => performance.now();
let random = Math.random;
let output = [];

class Server {
  constructor(init) {
    this.init = init; // null once the log has been read
    this.id = init.body.node_id;
    this.peers = init.body.node_ids.filter((id) => id !== this.id);
    this.quorum = Math.floor(init.body.node_ids.length / 2) + 1;
    this.epoch = 0;
    this.choice = null;
    this.log = [{ epoch: 0 }];
    this.state = "follower"; // or "polling" (the pre-vote), "candidate", "leader"
    this.chief = null;
    this.heardAt = -Infinity;
    this.decided = 0;
    this.values = new Map();
    this.done = new Set(); // the network can duplicate a forwarded request
    this.written = this.asked = this.durable = 0;
    this.waiting = [];
    this.wakeAt = Infinity;
    this.emit("wal", { type: "read", from: 1, msg_id: 1 });
  }

  get top() {
    return this.log.length - 1;
  }

  // ---- storage ----

  emit(dest, body) {
    output.push({ src: this.id, dest, body });
  }

  redo(record) {
    if (record.items) this.log.splice(record.at, Infinity, ...record.items);
    else [this.epoch, this.choice] = [record.epoch, record.choice];
  }

  write(record) {
    this.redo(record);
    this.written += 1;
    this.emit("wal", { type: "append", entries: [record] });
  }

  whenDurable(action) {
    this.waiting.push([this.written, action]);
  }

  promise(peer, type, fields) {
    const body = { type, epoch: this.epoch, ...fields };
    this.whenDurable(() => this.emit(peer, body));
  }

  onWal(body) {
    if (body.type === "sync_ok") return void (this.durable = this.asked);
    if (body.type !== "read_ok") throw new Error(`the log has failed: ${JSON.stringify(body)}`);
    body.entries.forEach((record) => this.redo(record));
    this.written += body.entries.length;
    if (this.written < body.last) return this.emit("wal", { type: "read", from: this.written + 1, msg_id: 1 });
    this.emit(this.init.src, { type: "init_ok", in_reply_to: this.init.body.msg_id });
    this.init = null;
    this.restartTimer();
  }

  // ---- elections ----

  restartTimer() {
    this.wakeAt = now() + Math.floor(ELECTION_MS * (1 + random()));
  }

  follow(chief) {
    if (this.state === "leader" || chief) this.restartTimer();
    [this.state, this.chief] = ["follower", chief];
  }

  onTimer() {
    if (this.state !== "leader") return this.canvass("polling", "Poll");
    const heard = [...this.progress.values()].filter((peer) => now() - peer.heardAt < 2 * ELECTION_MS);
    if (heard.length + 1 < this.quorum) this.follow(null);
    else this.shipAll();
  }

  canvass(state, type) {
    [this.state, this.chief, this.backers] = [state, null, new Set()];
    this.restartTimer();
    for (const peer of this.peers) this.promise(peer, type, { top: this.top, topEpoch: this.log[this.top].epoch });
    this.back(this.id);
  }

  back(voter) {
    if (this.backers.add(voter).size < this.quorum) return;
    if (this.state === "candidate") return this.lead();
    this.write({ epoch: this.epoch + 1, choice: this.id });
    this.canvass("candidate", "Elect");
  }

  isEligible({ epoch, top, topEpoch }) {
    const mine = this.log[this.top].epoch;
    return epoch === this.epoch && (topEpoch > mine || (topEpoch === mine && top >= this.top));
  }

  onPoll(peer, body) {
    const hasLeader = this.state === "leader" || now() - this.heardAt < ELECTION_MS;
    this.promise(peer, "Opinion", { yes: !hasLeader && this.isEligible(body) });
  }

  onOpinion(peer, { epoch, yes }) {
    if (this.state === "polling" && epoch === this.epoch && yes) this.back(peer);
  }

  onElect(peer, body) {
    const yes = this.isEligible(body) && (this.choice ?? peer) === peer;
    if (yes) {
      this.write({ epoch: this.epoch, choice: peer });
      this.restartTimer();
    }
    this.promise(peer, "Ballot", { yes });
  }

  onBallot(peer, { epoch, yes }) {
    if (this.state === "candidate" && epoch === this.epoch && yes) this.back(peer);
  }

  lead() {
    console.error(`${this.id} leads epoch ${this.epoch}`);
    [this.state, this.chief, this.round, this.reads, this.stable] = ["leader", this.id, 0, [], 0];
    this.progress = new Map(this.peers.map((id) => [id, { sent: this.top, has: 0, round: 0, heardAt: now() }]));
    this.propose({});
  }

  // ---- replication ----

  propose(item) {
    this.write({ at: this.top + 1, items: [{ ...item, epoch: this.epoch }] });
    const { epoch, top } = this;
    this.whenDurable(() => {
      if (this.epoch === epoch) this.stable = top;
    });
    this.shipAll();
  }

  shipAll() {
    this.round += 1;
    this.peers.forEach((peer) => this.ship(peer));
    this.wakeAt = now() + BEAT_MS;
  }

  ship(peer) {
    const { epoch, decided, round } = this;
    const after = this.progress.get(peer).sent;
    const items = this.log.slice(after + 1, after + 1 + BATCH_MAX);
    this.progress.get(peer).sent += items.length;
    this.emit(peer, { type: "Ship", epoch, after, afterEpoch: this.log[after].epoch, decided, round, items });
  }

  onShip(peer, { epoch, after, afterEpoch, decided, round, items }) {
    if (epoch < this.epoch) return this.promise(peer, "Outdated", {});
    this.follow(peer);
    this.heardAt = now();
    if (this.log[after]?.epoch !== afterEpoch) {
      const conflict = this.log.findIndex((item) => item.epoch === this.log[after]?.epoch);
      return this.promise(peer, "Receipt", { yes: false, upTo: after > this.top ? this.top : conflict - 1, round });
    }
    const known = items.findIndex((item, place) => this.log[after + 1 + place]?.epoch !== item.epoch);
    if (known >= 0) this.write({ at: after + 1 + known, items: items.slice(known) });
    this.decide(Math.min(decided, after + items.length));
    this.promise(peer, "Receipt", { yes: true, upTo: after + items.length, round });
  }

  onOutdated() {} // only its epoch matters

  onReceipt(peer, { epoch, yes, upTo, round }) {
    if (this.state !== "leader" || epoch !== this.epoch) return;
    const progress = this.progress.get(peer);
    const isNews = round > progress.round;
    Object.assign(progress, { heardAt: now(), round: Math.max(progress.round, round) });
    if (yes) progress.has = Math.max(progress.has, upTo);
    else progress.sent = Math.max(progress.has, Math.min(upTo, progress.sent));
    if ((yes || isNews) && progress.sent < this.top) this.ship(peer);
  }

  ofQuorum(own, field) {
    return [own, ...[...this.progress.values()].map((peer) => peer[field])].sort((a, b) => b - a)[this.quorum - 1];
  }

  advance() {
    const stored = this.ofQuorum(this.stable, "has");
    if (this.log[stored].epoch !== this.epoch) return;
    this.decide(stored);
    while (this.reads.length && this.reads[0].round <= this.ofQuorum(this.round, "round")) {
      const { client, request } = this.reads.shift();
      this.answer(client, request, this.execute(request));
    }
  }

  decide(index) {
    while (this.decided < index) {
      const { client, request } = this.log[++this.decided];
      if (!request || this.done.has(`${client} ${request.msg_id}`)) continue;
      this.done.add(`${client} ${request.msg_id}`);
      const result = this.execute(request);
      if (this.state === "leader") this.answer(client, request, result);
    }
  }

  // ---- clients ----

  onRequest(client, request) {
    if (this.state === "leader") this.onRelay(this.id, { client, request });
    else if (this.chief) this.promise(this.chief, "Relay", { client, request });
    else this.answer(client, request, { type: "error", code: 11, text: "no leader is known" });
  }

  onRelay(_, { client, request }) {
    if (this.state !== "leader") return; // no error, because another copy may take effect
    if (request.type !== "read") return this.propose({ client, request });
    this.shipAll();
    this.reads.push({ client, request, round: this.round });
  }

  execute({ type, key, value, from, to }) {
    if (type !== "write" && !this.values.has(key)) return { type: "error", code: 20, text: "no such key" };
    if (type === "read") return { type: "read_ok", value: this.values.get(key) };
    if (type === "cas" && this.values.get(key) !== from) return { type: "error", code: 22, text: "another value" };
    this.values.set(key, type === "cas" ? to : value);
    return { type: `${type}_ok` };
  }

  answer(client, request, body) {
    this.emit(client, { ...body, in_reply_to: request.msg_id });
  }

  // ---- events ----

  receive({ src, body }) {
    if (src === "wal") return this.onWal(body);
    if (this.init) return;
    if (!this.peers.includes(src)) return this.onRequest(src, body);
    if (body.epoch > this.epoch) {
      this.write({ epoch: body.epoch, choice: null });
      this.follow(null);
    }
    this[`on${body.type}`](src, body);
  }

  finishEvent() {
    if (this.init) return;
    if (now() >= this.wakeAt) this.onTimer();
    while (this.waiting.length && this.waiting[0][0] <= this.durable) this.waiting.shift()[1]();
    if (this.state === "leader") this.advance();
    if (this.asked === this.durable && this.durable < this.written) {
      this.asked = this.written;
      this.emit("wal", { type: "sync", msg_id: this.asked });
    }
    const role = this.state === "polling" ? "follower" : this.state;
    const { epoch: term, chief: leader, choice: vote, decided: commit, top: last } = this;
    const status = { type: "status", role, term, leader, vote, commit, last };
    if (JSON.stringify(status) !== JSON.stringify(this.status)) this.emit("raftdeck", (this.status = status));
  }
}

let server = null;
let timer = null;

function seeded(state) {
  return () => (state = (state * 48271) % 2147483647) / 2147483647;
}

function handle(message) {
  const isSimulated = message?.now !== undefined;
  if (isSimulated) now = () => message.now;
  if (message?.body.type === "init") {
    if (isSimulated) random = seeded(message.body.seed);
    server = new Server(message);
  } else if (message && message.src !== "raftdeck") server.receive(message);
  server.finishEvent();
  clearTimeout(timer);
  if (isSimulated) server.emit("raftdeck", { type: "done", wake: server.wakeAt, reset: true }); // Infinity is null
  else if (server.wakeAt < Infinity) timer = setTimeout(handle, server.wakeAt - now());
  process.stdout.write(output.map((each) => JSON.stringify(each) + "\n").join(""));
  output = [];
}

require("readline")
  .createInterface({ input: process.stdin })
  .on("line", (line) => handle(JSON.parse(line)))
  .on("close", () => process.exit());
