#!/usr/bin/env node
// Your Raft node. It serves a key-value store (the workload lin-kv), and needs only Node.js.
//
// Write the empty methods stage by stage, with Figure 2 of the Raft paper beside you. You choose the
// fields of the messages between nodes, but each needs a "type" and a "term". Test a stage with:
//
//     raftdeck test raft-election --bin ./my_raft.mjs
//
// The later stages are raft-replication, raft-partitions, raft-persistence and raft-power-cuts.
// `raftdeck lesson own-raft` explains them; where it says send_entries, read sendEntries. Stage 1
// also needs heartbeats: the messages of sendEntries and onAppendRequest, still without entries.
//
// Use timers, Date and Math.random as usual. The simulator replaces them, so it can search for rare
// bugs and repeat each one:
//
//     raftdeck sim run --bin ./my_raft.mjs
import { createInterface } from "node:readline";

const HEARTBEAT_MS = 50;
const ELECTION_MS = 300; // an election timeout is drawn between this and twice as much
const BATCH_MAX = 64; // entries in one message

class Node {
  // This state must survive a crash. The log begins at index 1; entry 0 is a placeholder.
  term = 0;
  vote = null;
  log = [{ term: 0 }];
  // This state begins anew after a crash.
  role = "follower";
  leader = null;
  commit = 0;
  applied = 0;
  values = new Map();
  votes = new Set();
  next = {}; // for each peer, the next index to send
  match = {}; // for each peer, the last index that it has confirmed
  // Numbers of records in the write-ahead log, and the messages that wait for their sync.
  stored = 0;
  syncing = 0;
  synced = 0;
  outbox = [];

  #init;
  #timer;
  #status;

  constructor(init) {
    this.#init = init;
    this.name = init.body.node_id;
    this.peers = init.body.node_ids.filter((name) => name !== this.name);
    this.majority = Math.floor(init.body.node_ids.length / 2) + 1;
    this.readPage();
  }

  /** The index of the last entry. */
  get last() {
    return this.log.length - 1;
  }

  // ---- Stage 1: election ----

  /** Set the timer to a random election timeout, so that votes seldom split. */
  resetElectionTimer() {
    this.setTimer(ELECTION_MS);
  }

  /** A leader sends heartbeats. Any other node begins a term, and sends vote_request to all. */
  onTimeout() {
    this.resetElectionTimer();
  }

  /** Become a follower if the term is newer. This runs before each message of a peer. */
  seeTerm(term) {}

  /** Send vote_reply. Grant one vote per term, and only for a log as new as ours (§5.4.1). */
  onVoteRequest(peer, body) {}

  /** Count a vote that was granted for the current candidacy. */
  onVoteReply(peer, body) {}

  /** Become the leader once a majority has voted for this node. */
  countVote(voter) {}

  /** Send append_request to every peer, and set the timer for the next heartbeat. */
  replicate() {}

  // ---- Stage 2: replication. Stage 3 tests the same methods with partitions. ----

  /** A leader appends a client's request to its log. Any other node answers with error 11. */
  onRequest(client, request) {}

  /** Send the entries that a peer lacks, with the index and term of the one before them. */
  sendEntries(peer) {}

  /** Follow a current leader. Take its entries if they continue our log. Send append_reply. */
  onAppendRequest(peer, body) {}

  /** Note how far a peer's log matches ours. After a refusal, send earlier entries. */
  onAppendReply(peer, body) {}

  /** Commit the last entry that a majority has, if it is of the current term (§5.4.2). */
  advanceCommit() {}

  /** Raise the commit index, and execute the new entries. Their leader answers the clients. */
  commitUntil(index) {}

  // ---- Stage 4: persistence ----

  /** Set the term and the vote. From stage 4 on, store them too. */
  saveVote(term, vote) {
    this.term = term;
    this.vote = vote;
  }

  /** Put an entry at an index, and remove all later ones. From stage 4 on, store it too. */
  saveEntry(index, entry) {
    this.log.splice(index, Infinity, entry);
  }

  /** Repeat the change that a record describes. At the start, all stored records come here. */
  restore(record) {}

  // ---- Stage 5: power cuts ----

  /** Send a message. From stage 5 on, it waits until all records stored so far are durable. */
  send(dest, body) {
    this.emit(dest, body);
  }

  /** Ask the service wal for a sync, and emit what waits no longer. Runs after each event. */
  flush() {}

  /** Note that the records up to the number body.last are durable. */
  onSyncOk(body) {}

  // ---- The rest is not Raft ----

  /** Apply a read, write or cas to the key-value store, and return the answer. */
  execute({ type, key, value, from, to }) {
    if (type !== "write" && !this.values.has(key)) return error(20, "no such key");
    if (type === "read") return { type: "read_ok", value: this.values.get(key) };
    if (type === "cas" && this.values.get(key) !== from) {
      return error(22, "the key has another value");
    }
    this.values.set(key, type === "cas" ? to : value);
    return { type: `${type}_ok` };
  }

  /** Send the answer to a request. */
  answer(client, request, body) {
    this.send(client, { ...body, in_reply_to: request.msg_id });
  }

  /** Append a record to the write-ahead log. It is durable only after a sync. */
  store(record) {
    this.stored += 1;
    this.emit("wal", { type: "append", entries: [record] });
  }

  /** Write a message. Standard output is only for messages; debug with console.error. */
  emit(dest, body) {
    console.log(JSON.stringify({ src: this.name, dest, body }));
  }

  /** Call onTimeout after this time. An earlier timer is cancelled. */
  setTimer(ms) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.onTimeout();
      this.finishEvent();
    }, ms).unref();
  }

  /** Tell raftdeck the state of this node if it has changed, and flush. */
  finishEvent() {
    const { role, term, leader, vote, last, commit, applied } = this;
    const status = { type: "status", role, term, leader, vote, last, commit, applied };
    if (JSON.stringify(status) !== this.#status) {
      this.#status = JSON.stringify(status);
      this.send("raftdeck", status);
    }
    this.flush();
  }

  /** Ask for the next page of the write-ahead log. */
  readPage() {
    this.emit("wal", { type: "read", from: this.stored + 1, msg_id: 1 });
  }

  /** Restore a page of the write-ahead log. After the last one, answer init. */
  onPage({ entries, last }) {
    for (const record of entries) this.restore(record);
    this.stored += entries.length;
    if (this.stored < last) return this.readPage();
    this.emit(this.#init.src, { type: "init_ok", in_reply_to: this.#init.body.msg_id });
    this.resetElectionTimer();
    this.finishEvent();
  }

  /** Pass a message to its method. A peer's vote_request goes to onVoteRequest, and so on. */
  receive({ src, body }) {
    if (src === "wal" && body.type === "read_ok") return this.onPage(body);
    if (this.peers.includes(src)) {
      const method = `on_${body.type}`.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
      this.seeTerm(body.term);
      this[method](src, body);
    } else if (["read", "write", "cas"].includes(body.type)) {
      this.onRequest(src, body);
    } else if (body.type === "sync_ok") {
      this.onSyncOk(body);
    } else if (src === "wal") {
      // A node that cannot store must not go on.
      throw new Error(`the write-ahead log has failed: ${JSON.stringify(body)}`);
    } else {
      this.answer(src, body, error(10, "this node serves only lin-kv"));
    }
    this.finishEvent();
  }
}

/** Return the body of an error. */
function error(code, text) {
  return { type: "error", code, text };
}

let node;
createInterface({ input: process.stdin }).on("line", (line) => {
  const message = JSON.parse(line);
  if (message.body.type === "init") node = new Node(message);
  else node.receive(message);
});
