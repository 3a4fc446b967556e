//! `tangle RUNTIME FIRST COUNT` runs random concurrent programs, one for each seed, and prints a message for each.
//!
//! A program is drawn as one sequence of operations that is then dealt to the workers, so it cannot deadlock. Each
//! channel has one sender and one receiver, so `result` is the same under every order of threads. `trace` is not.
//! A wait that ends early panics, and `late_us` is the most by which one has ended late.
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::json;
use std::collections::{HashSet, VecDeque};
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{mpsc, Arc, Barrier, Condvar, Mutex, RwLock};
use std::thread;
use std::time::{Duration, Instant, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[derive(Clone, Copy)]
enum Op {
    Send(usize),
    Receive(usize),
    Lock(u8, Duration),
    Wait(u8, Duration),
    Child(u8, Duration),
    Meet,
}

/// Return each worker's operations, and the kind of each channel.
fn draw(seed: u64) -> (Vec<Vec<Op>>, Vec<u8>) {
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut workers, mut channels) = (vec![Vec::new(); rng.random_range(2..7)], Vec::new());
    for _ in 0..rng.random_range(10..60) {
        let (one, kind) = (rng.random_range(0..workers.len()), rng.random());
        let time = Duration::from_micros([0, 1, 300, 1000, 2500, 7000][rng.random_range(0..6)]);
        match rng.random_range(0..12) {
            0..4 => {
                let other = (one + rng.random_range(1..workers.len())) % workers.len();
                workers[one].push(Op::Send(channels.len()));
                workers[other].push(Op::Receive(channels.len()));
                channels.push(kind);
            }
            4..7 => workers[one].push(Op::Lock(kind, time)),
            7..10 => workers[one].push(Op::Wait(kind, time)),
            10 => workers[one].push(Op::Child(kind, time)),
            _ => workers.iter_mut().for_each(|ops| ops.push(Op::Meet)),
        }
    }
    (workers, channels)
}

#[derive(Default)]
struct World {
    counters: [AtomicU64; 4],
    mutex: Mutex<()>,
    shared_lock: RwLock<()>,
    small_mutex: parking_lot::Mutex<()>,
    task_mutex: tokio::sync::Mutex<()>,
    late_us: AtomicU64,
    trace: Mutex<Vec<usize>>,
}

impl World {
    fn has_waited(&self, began: Instant, time: Duration) {
        let late = began.elapsed().checked_sub(time).expect("a wait has ended early");
        self.late_us.fetch_max(late.as_micros() as u64, SeqCst);
    }

    /// Loses an increment unless a lock keeps the others out.
    fn count(&self, counter: usize, time: Duration) {
        let before = self.counters[counter].load(SeqCst);
        thread::sleep(time);
        thread::yield_now();
        self.counters[counter].store(before + 1, SeqCst);
    }
}

fn mix(sum: u64, value: u64) -> u64 {
    (sum ^ value).wrapping_mul(0x100000001b3).rotate_left(17) | 1
}

type Ends = (Box<dyn FnOnce(u64) + Send>, Box<dyn FnOnce() -> u64 + Send>);

fn channel(kind: u8) -> Ends {
    let tick = Duration::from_millis(2);
    macro_rules! ends {
        ($pair:expr, |$a:pat_param, $value:ident| $send:expr, |$b:pat_param| $receive:expr) => {{
            let ($a, $b) = $pair;
            (Box::new(move |$value| { $send; }), Box::new(move || $receive))
        }};
    }
    fn twice<T: Default>() -> (Arc<T>, Arc<T>) {
        let one = Arc::new(T::default());
        (one.clone(), one)
    }
    match kind % 9 {
        0 => ends!(mpsc::channel(), |a, x| a.send(x).unwrap(), |b| b.recv().unwrap()),
        1 => ends!(mpsc::sync_channel(0), |a, x| a.send(x).unwrap(), |b| b.recv().unwrap()),
        2 => ends!(mpsc::channel(), |a, x| a.send(x).unwrap(), |b| loop {
            if let Ok(x) = b.recv_timeout(tick) { break x }
        }),
        3 => ends!(crossbeam_channel::bounded(0), |a, x| a.send(x).unwrap(), |b| loop {
            crossbeam_channel::select! { recv(b) -> x => break x.unwrap(), recv(crossbeam_channel::after(tick)) -> _ => {} }
        }),
        4 => ends!(twice::<(Mutex<VecDeque<u64>>, Condvar)>(),
            |a, x| { a.0.lock().unwrap().push_back(x); a.1.notify_one() },
            |b| b.1.wait_while(b.0.lock().unwrap(), |queue| queue.is_empty()).unwrap()[0]),
        5 => ends!(twice::<(parking_lot::Mutex<u64>, parking_lot::Condvar)>(),
            |a, x| { *a.0.lock() = x; a.1.notify_all() },
            |b| { let mut x = b.0.lock(); b.1.wait_while(&mut x, |x| *x == 0); *x }),
        6 => ends!(twice::<AtomicU64>(), |a, x| a.store(x, SeqCst), |b| loop {
            match b.load(SeqCst) { 0 => thread::sleep(Duration::from_micros(100)), x => break x }
        }),
        7 => ends!(UnixStream::pair().unwrap(), |mut a, x| a.write_all(&x.to_le_bytes().repeat(50_000)).unwrap(), |mut b| {
            let mut all = Vec::new();
            assert_eq!(b.read_to_end(&mut all).unwrap(), 400_000);
            u64::from_le_bytes(all[399_992..].try_into().unwrap())
        }),
        _ => ends!(tokio::sync::oneshot::channel(), |a, x| a.send(x).unwrap(), |b| b.blocking_recv().unwrap()),
    }
}

fn wait(kind: u8, time: Duration) {
    let end = Instant::now() + time;
    match kind % 6 {
        0 => thread::sleep(time),
        1 => drop(Condvar::new().wait_timeout_while(Mutex::new(()).lock().unwrap(), time, |_| true)),
        2 => { let (_sender, receiver) = mpsc::channel::<()>(); assert!(receiver.recv_timeout(time).is_err()) }
        3 => while Instant::now() < end { thread::park_timeout(end - Instant::now()) },
        4 => assert!(parking_lot::Condvar::new().wait_for(&mut parking_lot::Mutex::new(()).lock(), time).timed_out()),
        _ => drop(crossbeam_channel::tick(time).recv()),
    }
}

fn on_threads(world: &World, workers: Vec<Vec<Op>>, kinds: Vec<u8>) -> Vec<u64> {
    let (senders, receivers): (Vec<_>, Vec<_>) =
        kinds.into_iter().map(channel).map(|(a, b)| (Mutex::new(Some(a)), Mutex::new(Some(b)))).unzip();
    let barrier = Barrier::new(workers.len());
    let work = |me: usize| {
        let mut sum = mix(7, me as u64);
        for op in &workers[me] {
            let began = Instant::now();
            match *op {
                Op::Send(n) => senders[n].lock().unwrap().take().unwrap()(sum),
                Op::Receive(n) => sum = mix(sum, receivers[n].lock().unwrap().take().unwrap()()),
                Op::Lock(kind, time) => match kind % 4 {
                    0 => { let _held = world.mutex.lock(); world.count(0, time) }
                    1 => { let _held = world.small_mutex.lock(); world.count(1, time) }
                    2 => { let _held = world.shared_lock.write(); world.count(2, time) }
                    _ => {
                        let (_held, before) = (world.shared_lock.read(), world.counters[2].load(SeqCst));
                        thread::sleep(time);
                        assert_eq!(world.counters[2].load(SeqCst), before);
                    }
                },
                Op::Wait(kind, time) => { wait(kind, time); world.has_waited(began, time) }
                Op::Child(kind, time) => sum = thread::spawn(move || { wait(kind, time); mix(sum, 3) }).join().unwrap(),
                Op::Meet => drop(barrier.wait()),
            }
            world.trace.lock().unwrap().push(me);
        }
        sum
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..workers.len()).map(|me| scope.spawn(move || work(me))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Every kind of channel between two tasks.
struct Link {
    kind: u8,
    queue: (tokio::sync::mpsc::Sender<u64>, tokio::sync::Mutex<tokio::sync::mpsc::Receiver<u64>>),
    watch: tokio::sync::watch::Sender<u64>,
    socket: [tokio::sync::Mutex<tokio::net::UnixStream>; 2],
}

impl Link {
    fn new(kind: u8) -> Self {
        let ((sender, receiver), (a, b)) = (tokio::sync::mpsc::channel(1), tokio::net::UnixStream::pair().unwrap());
        Link { kind, queue: (sender, receiver.into()), watch: tokio::sync::watch::Sender::new(0), socket: [a.into(), b.into()] }
    }

    async fn send(&self, value: u64) {
        match self.kind % 4 {
            0 | 1 => self.queue.0.send(value).await.unwrap(),
            2 => drop(self.watch.send_replace(value)),
            _ => self.socket[0].lock().await.write_u64(value).await.unwrap(),
        }
    }

    async fn receive(&self) -> u64 {
        let mut queue = self.queue.1.lock().await;
        match self.kind % 4 {
            0 => queue.recv().await.unwrap(),
            1 => loop {
                tokio::select! { x = queue.recv() => break x.unwrap(), _ = tokio::time::sleep(Duration::from_millis(2)) => {} }
            },
            2 => *self.watch.subscribe().wait_for(|x| *x != 0).await.unwrap(),
            _ => self.socket[1].lock().await.read_u64().await.unwrap(),
        }
    }
}

async fn on_tasks(world: Arc<World>, workers: Vec<Vec<Op>>, kinds: Vec<u8>) -> Vec<u64> {
    use tokio::{task, time};
    let links: Arc<Vec<_>> = Arc::new(kinds.into_iter().map(Link::new).collect());
    let barrier = Arc::new(tokio::sync::Barrier::new(workers.len()));
    let mut tasks = Vec::new();
    for (me, ops) in workers.into_iter().enumerate() {
        let (world, links, barrier) = (world.clone(), links.clone(), barrier.clone());
        tasks.push(tokio::spawn(async move {
            let mut sum = mix(7, me as u64);
            for op in ops {
                let began = Instant::now();
                match op {
                    Op::Send(n) => links[n].send(sum).await,
                    Op::Receive(n) => sum = mix(sum, links[n].receive().await),
                    Op::Lock(kind, span) => {
                        let _held = world.task_mutex.lock().await;
                        let before = world.counters[3].load(SeqCst);
                        if kind % 2 == 0 { time::sleep(span).await } else { task::yield_now().await }
                        world.counters[3].store(before + 1, SeqCst);
                    }
                    Op::Wait(kind, span) => {
                        match kind % 3 {
                            0 => time::sleep(span).await,
                            1 => assert!(time::timeout(span, std::future::pending::<()>()).await.is_err()),
                            _ => drop(time::interval_at((began + span).into(), Duration::from_secs(1)).tick().await),
                        }
                        world.has_waited(began, span);
                    }
                    Op::Child(kind, span) => match kind % 3 {
                        0 => sum = task::spawn_blocking(move || { wait(kind / 3, span); mix(sum, 3) }).await.unwrap(),
                        1 => sum = task::spawn(async move { time::sleep(span).await; mix(sum, 3) }).await.unwrap(),
                        _ => assert!(tokio::fs::read("/dev/null").await.unwrap().is_empty()),
                    },
                    Op::Meet => drop(barrier.wait().await),
                }
                world.trace.lock().unwrap().push(me);
            }
            sum
        }));
    }
    let mut sums = Vec::new();
    for task in tasks {
        sums.push(task.await.unwrap());
    }
    sums
}

/// All that differs between two runs on real time.
fn chance() -> String {
    let (order, on_heap) = ((0..9).collect::<HashSet<_>>(), Box::new(0));
    let processors = thread::available_parallelism().unwrap();
    let (now, process) = (SystemTime::now(), std::process::id());
    format!("{order:?} {} {now:?} {process} {processors} {on_heap:p} {:p}", rand::random::<u64>(), &order)
}

fn main() {
    use tokio::runtime::Builder;
    let words: Vec<String> = std::env::args().collect();
    for seed in (words[2].parse().unwrap()..).take(words[3].parse().unwrap()) {
        let (world, (workers, kinds)) = (Arc::new(World::default()), draw(seed));
        let sums = match words[1].as_str() {
            "threads" => on_threads(&world, workers, kinds),
            name => {
                let mut builder = if name == "multi-thread" { Builder::new_multi_thread() } else { Builder::new_current_thread() };
                builder.enable_all().build().unwrap().block_on(on_tasks(world.clone(), workers, kinds))
            }
        };
        let body = json!({"type": "tangle", "result": format!("{seed} {sums:?} {:?}", world.counters),
            "trace": *world.trace.lock().unwrap(), "late_us": world.late_us.load(SeqCst), "chance": chance()});
        println!("{}", json!({"src": "n1", "dest": "c1", "body": body}));
    }
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
}
