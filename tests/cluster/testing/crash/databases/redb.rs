//! `save` commits a value that makes the file grow, and prints its key. `check` reads those keys from stdin.
use redb::*;
use std::{env, io, process};

const TABLE: TableDefinition<u64, &[u8]> = TableDefinition::new("values");

fn put(database: &Database, key: u64, size: usize) {
    let transaction = database.begin_write().unwrap();
    transaction
        .open_table(TABLE)
        .unwrap()
        .insert(key, &vec![7; size][..])
        .unwrap();
    transaction.commit().unwrap();
}

fn main() {
    match env::args().nth(1).unwrap().as_str() {
        "create" => put(&Database::create("db").unwrap(), 0, 1),
        "save" => {
            let database = Database::open("db").unwrap();
            put(&database, 1, 1_500_000);
            println!("1");
        }
        _ => {
            let Ok(Ok(database)) =
                std::panic::catch_unwind(|| Database::open("db").inspect_err(|e| eprintln!("{e}")))
            else {
                process::exit(10)
            };
            let table = database.begin_read().unwrap().open_table(TABLE).unwrap();
            for line in io::stdin().lines() {
                let key: u64 = line.unwrap().parse().unwrap();
                assert!(table.get(key).unwrap().is_some(), "key {key} is missing");
            }
        }
    }
}
