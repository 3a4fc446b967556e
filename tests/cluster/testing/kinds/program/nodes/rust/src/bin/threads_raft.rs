//! A Raft on std's threads. All share one state behind a lock: a thread for each request, one for each peer, a timer
//! and an applier. It keeps a journal in its own directory, and reports a status.
use nodes::{error, is_planted, names, number, reply, text, Map};
use serde_json::{json, Value};
use std::collections::{HashMap, HashSet};
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::sync::{mpsc, Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

const HEARTBEAT: Duration = Duration::from_millis(50);

struct Raft {
    me: String,
    peers: Vec<String>,
    out: mpsc::Sender<Value>,
    journal: File,
    role: &'static str,
    term: usize,
    vote: Value,
    leader: Value,
    /// Terms and requests, after one entry that stands for the empty log.
    log: Vec<(usize, Value)>,
    commit: usize,
    votes: HashSet<String>,
    next: HashMap<String, usize>,
    matched: HashMap<String, usize>,
    deadline: Instant,
    status: Value,
    map: Map,
}

type Shared = Arc<(Mutex<Raft>, Condvar)>;

impl Raft {
    fn recover(&mut self) {
        let mut bytes = Vec::new();
        self.journal.read_to_end(&mut bytes).unwrap();
        let mut whole = 0;
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            match serde_json::from_slice::<Value>(line) {
                Ok(record) if line.ends_with(b"\n") => self.take(&record),
                _ => break,
            }
            whole += line.len() as u64;
        }
        self.journal.set_len(whole).unwrap();
        self.sync();
        if is_planted("forgets-its-vote") {
            self.vote = Value::Null;
        }
    }

    fn take(&mut self, record: &Value) {
        (self.term, self.vote) = (number(&record["term"]), record["vote"].clone());
        self.log.truncate(number(&record["from"]));
        let entries = record["entries"].as_array().unwrap();
        self.log.extend(entries.iter().map(|entry| (number(&entry[0]), entry[1].clone())));
    }

    fn sync(&self) {
        if !is_planted("no-sync") {
            self.journal.sync_data().unwrap();
        }
    }

    /// Store the term, the vote, and entries that replace the log from an index on.
    fn store(&mut self, from: usize, entries: &[Value]) {
        let record = json!({"term": self.term, "vote": self.vote, "from": from, "entries": entries});
        self.journal.write_all(format!("{record}\n").as_bytes()).unwrap();
        self.sync();
        self.take(&record);
    }

    fn send(&self, dest: &str, body: Value) {
        self.out.send(json!({"src": self.me, "dest": dest, "body": body})).unwrap();
    }

    fn report(&mut self) {
        let status = json!({"type": "status", "role": self.role, "term": self.term, "vote": self.vote,
            "leader": self.leader, "commit": self.commit, "last": self.last()});
        if status != self.status {
            self.send("raftdeck", status.clone());
            self.status = status;
        }
    }

    fn last(&self) -> usize {
        self.log.len() - 1
    }

    fn is_majority(&self, count: usize) -> bool {
        2 * count > self.peers.len() + 1
    }

    fn wait_longer(&mut self) {
        self.deadline = Instant::now() + Duration::from_millis(rand::random_range(200..400));
    }

    fn campaign(&mut self) {
        (self.role, self.vote, self.leader) = ("candidate", json!(self.me), Value::Null);
        self.term += 1;
        self.store(self.log.len(), &[]);
        self.votes.clear();
        self.report();
        for peer in &self.peers {
            self.send(peer, json!({"type": "request_vote", "term": self.term,
                "last_log_index": self.last(), "last_log_term": self.log[self.last()].0}));
        }
        self.count_vote(self.me.clone());
    }

    fn count_vote(&mut self, voter: String) {
        self.votes.insert(voter);
        if self.role == "candidate" && self.is_majority(self.votes.len()) {
            (self.role, self.leader) = ("leader", json!(self.me));
            self.next = self.peers.iter().map(|peer| (peer.clone(), self.log.len())).collect();
            self.matched.clear();
            self.propose(Value::Null);
        }
    }

    fn propose(&mut self, request: Value) {
        self.store(self.log.len(), &[json!([self.term, request])]);
        self.advance_commit();
    }

    fn advance_commit(&mut self) {
        for index in self.commit + 1..self.log.len() {
            let copies = 1 + self.matched.values().filter(|matched| **matched >= index).count();
            if self.is_majority(copies) && self.log[index].0 == self.term {
                self.commit = index;
            }
        }
    }

    fn on_request_vote(&mut self, from: &str, body: &Value) {
        let theirs = (number(&body["last_log_term"]), number(&body["last_log_index"]));
        let is_current = theirs >= (self.log[self.last()].0, self.last());
        let is_free = self.vote.is_null() || self.vote == from;
        let granted = body["term"] == self.term && is_free && is_current;
        if granted {
            self.vote = json!(from);
            self.store(self.log.len(), &[]);
            self.wait_longer();
            self.report();
        }
        self.send(from, json!({"type": "request_vote_res", "term": self.term, "vote_granted": granted}));
    }

    fn on_append(&mut self, from: &str, body: &Value) {
        let (previous, entries) = (number(&body["prev_log_index"]), body["entries"].as_array().unwrap());
        let mut success = body["term"] == self.term;
        if success {
            (self.role, self.leader) = ("follower", json!(from));
            self.wait_longer();
            success = self.term_at(previous) == Some(number(&body["prev_log_term"]));
        }
        if success {
            let is_new = |n: &usize| self.term_at(previous + 1 + n) != Some(number(&entries[*n][0]));
            if let Some(n) = (0..entries.len()).find(is_new) {
                self.store(previous + 1 + n, &entries[n..]);
            }
            self.commit = self.commit.max(number(&body["leader_commit"]).min(previous + entries.len()));
        }
        self.report();
        let index = if success { previous + entries.len() } else { self.commit };
        self.send(from, json!({"type": "append_entries_res", "term": self.term, "success": success, "index": index}));
    }

    fn term_at(&self, index: usize) -> Option<usize> {
        self.log.get(index).map(|entry| entry.0)
    }

    fn handle(&mut self, message: Value) {
        let (from, body) = (text(&message["src"]), &message["body"]);
        if body["term"].as_u64() > Some(self.term as u64) {
            (self.role, self.vote, self.leader) = ("follower", Value::Null, Value::Null);
            self.term = number(&body["term"]);
            self.store(self.log.len(), &[]);
        }
        let (is_leader, is_current) = (self.role == "leader", body["term"] == self.term);
        match body["type"].as_str().unwrap() {
            "request_vote" => self.on_request_vote(&from, body),
            "append_entries" => self.on_append(&from, body),
            "request_vote_res" if is_current && body["vote_granted"] == true => self.count_vote(from),
            "append_entries_res" if is_current && is_leader && body["success"] == true => {
                let matched = self.matched.entry(from).or_default();
                *matched = number(&body["index"]).max(*matched);
                self.advance_commit();
            }
            "append_entries_res" if is_current && is_leader => {
                self.next.insert(from, number(&body["index"]) + 1);
            }
            "request_vote_res" | "append_entries_res" => {}
            "read" if is_leader && is_planted("reads-locally") => {
                self.out.send(reply(&message, self.map.apply(body))).unwrap()
            }
            _ if is_leader => self.propose(message),
            _ => self.out.send(reply(&message, error(11))).unwrap(),
        }
        self.report();
    }
}

fn replicate(shared: Shared, peer: String) {
    let mut raft = shared.0.lock().unwrap();
    loop {
        raft = shared.1.wait_while(raft, |raft| raft.role != "leader").unwrap();
        let (next, end) = (raft.next[&peer], raft.log.len());
        raft.send(&peer, json!({"type": "append_entries", "term": raft.term, "prev_log_index": next - 1,
            "prev_log_term": raft.log[next - 1].0, "entries": raft.log[next..], "leader_commit": raft.commit}));
        raft.next.insert(peer.clone(), end);
        raft = shared.1.wait_timeout_while(raft, HEARTBEAT, |raft| raft.log.len() == end).unwrap().0;
    }
}

fn keep_time(shared: Shared) {
    loop {
        let mut raft = shared.0.lock().unwrap();
        if Instant::now() >= raft.deadline {
            raft.wait_longer();
            if raft.role != "leader" {
                raft.campaign();
                raft.report();
                shared.1.notify_all();
            }
        }
        let left = raft.deadline - Instant::now();
        drop(raft);
        thread::sleep(left);
    }
}

/// The node that took a request answers it, but not again after a restart.
fn apply(shared: Shared, recovered: usize) {
    for index in 1.. {
        let mut raft = shared.1.wait_while(shared.0.lock().unwrap(), |raft| raft.commit < index).unwrap();
        let request = raft.log[index].1.clone();
        if !request.is_null() {
            let body = raft.map.apply(&request["body"]);
            if request["dest"] == raft.me && index > recovered {
                raft.out.send(reply(&request, body)).unwrap();
            }
        }
    }
}

fn main() {
    let mut messages = std::io::stdin().lines().map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
    let init = messages.next().unwrap();
    let (me, peers) = names(&init);
    let (out, outbox) = mpsc::channel();
    thread::spawn(move || outbox.iter().for_each(|message: Value| println!("{message}")));
    let directory = std::env::var("RAFTDECK_NODE_DIR").unwrap();
    let path = format!("{directory}/journal");
    let journal = OpenOptions::new().create(true).read(true).append(true).open(path).unwrap();
    File::open(directory).unwrap().sync_all().unwrap();
    let mut raft = Raft {
        me, peers: peers.clone(), out, journal, role: "follower", term: 0, vote: Value::Null, leader: Value::Null,
        log: vec![(0, Value::Null)], commit: 0, votes: HashSet::new(), next: HashMap::new(), matched: HashMap::new(),
        deadline: Instant::now(), status: Value::Null, map: Map::default(),
    };
    raft.recover();
    raft.wait_longer();
    raft.out.send(reply(&init, json!({"type": "init_ok"}))).unwrap();
    raft.report();
    let recovered = raft.last();
    let shared: Shared = Arc::new((Mutex::new(raft), Condvar::new()));
    let start = |work: Box<dyn FnOnce(Shared) + Send>| {
        let shared = shared.clone();
        thread::spawn(move || work(shared));
    };
    start(Box::new(keep_time));
    start(Box::new(move |shared| apply(shared, recovered)));
    for peer in peers {
        start(Box::new(move |shared| replicate(shared, peer)));
    }
    for message in messages {
        let is_request = message["body"]["term"].is_null();
        let work = move |shared: Shared| {
            shared.0.lock().unwrap().handle(message);
            shared.1.notify_all();
        };
        if is_request { start(Box::new(work)) } else { work(shared.clone()) }
    }
}
