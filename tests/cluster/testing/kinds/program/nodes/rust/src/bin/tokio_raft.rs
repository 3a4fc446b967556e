//! A Raft on tokio. One task owns the state, and has one loop for each role. Calls to peers and to the service `wal`
//! are futures with timeouts. It reports no status. With the argument `current-thread`, it uses that runtime.
use nodes::{error, is_planted, names, number, reply, Map};
use serde_json::{json, Value};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep_until, timeout, Instant, MissedTickBehavior};

#[derive(Clone)]
struct Post {
    me: String,
    out: mpsc::UnboundedSender<Value>,
    calls: Arc<Mutex<HashMap<u64, oneshot::Sender<Value>>>>,
}

impl Post {
    /// Ids are random, so that a reply to an earlier life matches no call.
    fn call(&self, dest: &str, mut body: Value) -> oneshot::Receiver<Value> {
        let (id, (sender, receiver)) = (rand::random::<u64>() >> 12, oneshot::channel());
        let mut calls = self.calls.lock().unwrap();
        calls.retain(|_, waiting| !waiting.is_closed());
        calls.insert(id, sender);
        body["msg_id"] = json!(id);
        self.out.send(json!({"src": self.me, "dest": dest, "body": body})).unwrap();
        receiver
    }
}

struct Node {
    post: Post,
    peers: Vec<String>,
    inbox: mpsc::UnboundedReceiver<Value>,
    term: usize,
    vote: Value,
    log: Vec<Value>,
    applied: usize,
    map: Map,
    /// The requests that this node has put into its log as the leader, by index.
    clients: HashMap<usize, Value>,
    deadline: Instant,
}

impl Node {
    fn term_at(&self, index: usize) -> usize {
        if index == 0 { 0 } else { number(&self.log[index - 1]["term"]) }
    }

    fn majority(&self) -> usize {
        (self.peers.len() + 1) / 2 + 1
    }

    fn wait_longer(&mut self) {
        self.deadline = Instant::now() + Duration::from_millis(rand::random_range(250..500));
    }

    fn answer(&self, request: &Value, body: Value) {
        self.post.out.send(reply(request, body)).unwrap();
    }

    fn restore(&mut self, record: &Value) {
        (self.term, self.vote) = (number(&record["term"]), record["vote"].clone());
        self.log.truncate(number(&record["keep"]));
        self.log.extend_from_slice(record["add"].as_array().unwrap());
    }

    async fn load(&mut self) {
        self.post.call("wal", json!({"type": "sync"})).await.unwrap();
        let mut from = 1;
        loop {
            let read = self.post.call("wal", json!({"type": "read", "from": from})).await.unwrap();
            for record in read["entries"].as_array().unwrap() {
                self.restore(record);
                from += 1;
            }
            if from > number(&read["last"]) {
                return;
            }
        }
    }

    async fn save(&mut self, keep: usize, add: &[Value]) {
        let record = json!({"term": self.term, "vote": self.vote, "keep": keep, "add": add});
        self.restore(&record);
        drop(self.post.call("wal", json!({"type": "append", "entries": [record]})));
        self.post.call("wal", json!({"type": "sync"})).await.unwrap();
    }

    /// Return whether the body has a newer term.
    async fn adopts_term(&mut self, body: &Value) -> bool {
        let is_newer = body["term"].as_u64() > Some(self.term as u64);
        if is_newer {
            self.clients.clear(); // another leader may put other entries in their places
            (self.term, self.vote) = (number(&body["term"]), Value::Null);
            self.save(self.log.len(), &[]).await;
        }
        is_newer
    }

    fn commit(&mut self, index: usize) {
        while self.applied < index {
            let command = &self.log[self.applied]["command"];
            self.applied += 1;
            if !command.is_null() {
                let body = self.map.apply(command);
                if let Some(request) = self.clients.remove(&self.applied) {
                    self.answer(&request, body);
                }
            }
        }
    }

    async fn on_vote(&mut self, message: &Value) -> bool {
        let body = &message["body"];
        let theirs = (number(&body["last_log_term"]), number(&body["last_log_index"]));
        let is_current = theirs >= (self.term_at(self.log.len()), self.log.len());
        let grants = body["term"] == self.term && is_current && (self.vote.is_null() || self.vote == message["src"]);
        if grants {
            self.vote = message["src"].clone();
            self.save(self.log.len(), &[]).await;
            self.wait_longer();
        }
        grants
    }

    async fn on_append(&mut self, body: &Value) -> bool {
        let (before, entries) = (number(&body["prev_log_index"]), body["entries"].as_array().unwrap());
        if before > self.log.len() || body["prev_log_term"] != self.term_at(before) {
            return false;
        }
        let known = self.log[before..].iter().zip(entries).take_while(|(a, b)| a["term"] == b["term"]).count();
        if known < entries.len() {
            self.save(before + known, &entries[known..]).await;
        }
        self.commit(number(&body["leader_commit"]).min(before + entries.len()));
        true
    }

    /// Answer as a follower would. Return whether the node must follow from now on.
    async fn serve(&mut self, message: Value) -> bool {
        let body = &message["body"];
        let is_newer = self.adopts_term(body).await;
        let is_from_leader = body["type"] == "append_entries" && body["term"] == self.term;
        let answer = if body["type"] == "request_vote" {
            json!({"type": "request_vote_ok", "vote_granted": self.on_vote(&message).await, "term": self.term})
        } else if body["type"] == "append_entries" {
            let success = is_from_leader && self.on_append(body).await;
            json!({"type": "append_entries_ok", "success": success, "term": self.term, "applied": self.applied})
        } else {
            error(11)
        };
        self.answer(&message, answer);
        if is_from_leader {
            self.wait_longer();
        }
        is_newer || is_from_leader
    }

    async fn follow(&mut self) {
        self.wait_longer();
        loop {
            tokio::select! {
                biased;
                Some(message) = self.inbox.recv() => { self.serve(message).await; }
                _ = sleep_until(self.deadline) => return,
            }
        }
    }

    /// Return whether it has won.
    async fn campaign(&mut self) -> bool {
        (self.term, self.vote) = (self.term + 1, json!(self.post.me));
        self.save(self.log.len(), &[]).await;
        self.wait_longer();
        let request = json!({"type": "request_vote", "term": self.term,
            "last_log_index": self.log.len(), "last_log_term": self.term_at(self.log.len())});
        let mut ballots: JoinSet<_> = self.peers.iter().map(|peer| self.post.call(peer, request.clone())).collect();
        let mut votes = 1;
        while votes < self.majority() {
            tokio::select! {
                Some(message) = self.inbox.recv() => if self.serve(message).await { return false },
                Some(Ok(Ok(ballot))) = ballots.join_next() => {
                    if self.adopts_term(&ballot).await { return false }
                    votes += (ballot["vote_granted"] == true) as usize;
                }
                _ = sleep_until(self.deadline) => return false,
            }
        }
        true
    }

    async fn lead(&mut self) {
        let (mut next, mut matched) = (vec![self.log.len(); self.peers.len()], vec![0; self.peers.len()]);
        self.save(self.log.len(), &[json!({"term": self.term})]).await;
        let (mut beats, mut calls) = (interval(Duration::from_millis(60)), JoinSet::new());
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = beats.tick() => for (n, peer) in self.peers.iter().enumerate() {
                    let call = self.post.call(peer, json!({"type": "append_entries", "term": self.term,
                        "prev_log_index": next[n], "prev_log_term": self.term_at(next[n]),
                        "entries": self.log[next[n]..], "leader_commit": self.applied}));
                    let end = self.log.len();
                    calls.spawn(async move { (n, end, timeout(Duration::from_secs(1), call).await) });
                },
                Some(Ok((n, end, answer))) = calls.join_next() => if let Ok(Ok(body)) = answer {
                    if self.adopts_term(&body).await { return }
                    if body["success"] == true { matched[n] = end.max(matched[n]) }
                    next[n] = matched[n].max(number(&body["applied"]).min(end));
                },
                Some(message) = self.inbox.recv() => if message["body"]["term"].is_null() {
                    self.save(self.log.len(), &[json!({"term": self.term, "command": message["body"]})]).await;
                    self.clients.insert(self.log.len(), message);
                    beats.reset_immediately();
                } else if self.serve(message).await { return },
            }
            let mut copies = [&matched[..], &[self.log.len()]].concat();
            copies.sort_by(|a, b| b.cmp(a));
            let index = copies[if is_planted("commits-alone") { 0 } else { self.majority() - 1 }];
            if self.term_at(index) == self.term {
                self.commit(index);
            }
        }
    }
}

async fn run() {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let init: Value = serde_json::from_str(&lines.next_line().await.unwrap().unwrap()).unwrap();
    let (me, peers) = names(&init);
    let ((out, mut outbox), (requests, inbox)) = (mpsc::unbounded_channel::<Value>(), mpsc::unbounded_channel());
    let post = Post { me, out, calls: Default::default() };
    let calls = post.calls.clone();
    tokio::spawn(async move {
        let mut stdout = tokio::io::stdout();
        while let Some(message) = outbox.recv().await {
            stdout.write_all(format!("{message}\n").as_bytes()).await.unwrap();
            stdout.flush().await.unwrap();
        }
    });
    tokio::spawn(async move {
        while let Some(line) = lines.next_line().await.unwrap() {
            let message: Value = serde_json::from_str(&line).unwrap();
            match message["body"]["in_reply_to"].as_u64() {
                Some(id) => drop(calls.lock().unwrap().remove(&id).map(|call| call.send(message["body"].clone()))),
                None => requests.send(message).unwrap(),
            }
        }
        std::process::exit(0);
    });
    let mut node = Node {
        post, peers, inbox, term: 0, vote: Value::Null, log: Vec::new(), applied: 0, map: Map::default(),
        clients: HashMap::new(), deadline: Instant::now(),
    };
    node.load().await;
    node.answer(&init, json!({"type": "init_ok"}));
    loop {
        node.follow().await;
        if node.campaign().await {
            node.lead().await;
        }
    }
}

fn main() {
    use tokio::runtime::Builder;
    let has_one_thread = std::env::args().any(|word| word == "current-thread");
    let mut builder = if has_one_thread { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    builder.enable_all().build().unwrap().block_on(run());
}
