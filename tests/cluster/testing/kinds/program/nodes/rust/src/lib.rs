//! What both Rafts share: messages, and the map of the workload lin-kv.
use serde_json::{json, Value};
use std::collections::HashMap;

/// Whether the command line names this planted mistake.
pub fn is_planted(mistake: &str) -> bool {
    std::env::args().any(|word| word == mistake)
}

pub fn number(value: &Value) -> usize {
    value.as_u64().unwrap() as usize
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

pub fn reply(request: &Value, mut body: Value) -> Value {
    body["in_reply_to"] = request["body"]["msg_id"].clone();
    json!({"src": request["dest"], "dest": request["src"], "body": body})
}

pub fn error(code: u32) -> Value {
    json!({"type": "error", "code": code})
}

/// The own name and those of the others.
pub fn names(init: &Value) -> (String, Vec<String>) {
    let me = text(&init["body"]["node_id"]);
    let all = init["body"]["node_ids"].as_array().unwrap();
    (me.clone(), all.iter().map(text).filter(|name| *name != me).collect())
}

#[derive(Default)]
pub struct Map(HashMap<String, Value>);

impl Map {
    pub fn apply(&mut self, body: &Value) -> Value {
        let key = body["key"].to_string();
        match (body["type"].as_str(), self.0.get(&key)) {
            (Some("write"), _) => {
                self.0.insert(key, body["value"].clone());
                json!({"type": "write_ok"})
            }
            (_, None) => error(20),
            (Some("read"), Some(value)) => json!({"type": "read_ok", "value": value}),
            (_, Some(value)) if *value != body["from"] => error(22),
            _ => {
                self.0.insert(key, body["to"].clone());
                json!({"type": "cas_ok"})
            }
        }
    }
}
