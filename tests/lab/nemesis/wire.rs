//! Observes at each host's port of the switch which hosts answer for the VIP.
//!
//! The switch itself sends a question to all hosts every few milliseconds, and does not forward the answers. Its own
//! packets are not affected by the faults that it injects. So it also sees the answers of a host that is cut off from
//! the others.

use super::packet::{self, Capture};
use super::question::{self, ECHO_SENDER, PROBE_MAC_PREFIX};
use crate::net::{Net, STRANGER};
use crate::netns::Machine;
use haclusterd::io::sys::realtime;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Interval between two questions. In a virtual machine, each question needs much more processor time.
pub fn probe_interval() -> Duration {
    match Machine::here() {
        Machine::Host => Duration::from_millis(5),
        Machine::Virtual => Duration::from_millis(25),
    }
}

/// A host showed that it has the VIP.
#[derive(Debug, Clone, Copy)]
pub struct Sighting {
    pub at: Instant,
    pub host: usize,
    /// Number of the question that it answered. `None`: it announced the VIP.
    pub question: Option<usize>,
}

pub struct OwnerProbe {
    stop: Arc<AtomicBool>,
    last_answers: Arc<Mutex<Vec<Option<Instant>>>>,
    sender: JoinHandle<Vec<Instant>>,
    recorder: JoinHandle<(Vec<Sighting>, u32)>,
}

impl OwnerProbe {
    /// Observes the hosts from 1 to `hosts`.
    pub fn new(net: Net, hosts: usize, vip: Ipv4Addr) -> OwnerProbe {
        OwnerProbe::of(net, &Vec::from_iter(1..=hosts), vip)
    }

    pub fn of(net: Net, hosts: &[usize], vip: Ipv4Addr) -> OwnerProbe {
        let [a, b] = PROBE_MAC_PREFIX;
        let answers = format!("ether daddr & ff:ff:00:00:00:00 == {a:02x}:{b:02x}:00:00:00:00 drop");
        net.add_switch_rules("questions", "prerouting", &answers);
        let (sender, mac) = ECHO_SENDER;
        for &host in hosts {
            net.ip(host, &format!("neighbour add {sender} lladdr {mac} dev eth0 nud permanent"));
        }
        let stop: Arc<AtomicBool> = Arc::default();
        let last_answers = Arc::new(Mutex::new(vec![None; STRANGER]));
        let ports: Vec<_> = hosts.iter().map(|&host| (net.port_index(Some(host)), host)).collect();
        let (end, answers) = (stop.clone(), last_answers.clone());
        let recorder = net.inside_switch(move || record_answers(&end, &ports, vip, &answers));
        let (end, bridge) = (stop.clone(), net.port_index(None));
        let sender = net.inside_switch(move || send_questions(&end, bridge, vip));
        OwnerProbe { stop, last_answers, sender, recorder }
    }

    /// Returns the host that answered last. 0: none has answered yet.
    pub fn owner(&self) -> usize {
        let last_answers = self.last_answers.lock().unwrap();
        (1..=last_answers.len())
            .filter(|host| last_answers[host - 1].is_some())
            .max_by_key(|host| last_answers[host - 1])
            .unwrap_or(0)
    }

    /// Returns the hosts that have answered since then.
    pub fn owners_since(&self, then: Instant) -> Vec<usize> {
        let last_answers = self.last_answers.lock().unwrap();
        (1..=last_answers.len()).filter(|host| last_answers[host - 1] > Some(then)).collect()
    }

    /// Returns the time of each question, all sightings in order, and the number of lost frames.
    pub fn end(self) -> (Vec<Instant>, Vec<Sighting>, u32) {
        self.stop.store(true, Ordering::Relaxed);
        let (mut sightings, lost) = self.recorder.join().unwrap();
        let questions = self.sender.join().unwrap();
        // An answer to somebody else's question still shows that its host has the VIP.
        for sighting in &mut sightings {
            sighting.question.take_if(|number| *number >= questions.len());
        }
        (questions, sightings, lost)
    }
}

fn send_questions(stop: &AtomicBool, bridge: u32, vip: Ipv4Addr) -> Vec<Instant> {
    // The daemons' core threads have real-time priority too. So if this thread is late, they were late as well.
    realtime::raise();
    let socket = packet::sender(bridge);
    let mut sent = Vec::new();
    let (interval, mut next) = (probe_interval(), Instant::now());
    while !stop.load(Ordering::Relaxed) {
        let number = u32::try_from(sent.len()).unwrap();
        let now = Instant::now();
        sent.push(now);
        socket.send(&question::arp_probe(number, vip)).unwrap();
        socket.send(&question::echo_request(number, vip)).unwrap();
        // Questions that a busy machine has delayed are not made up for.
        next = (next + interval).max(now);
        std::thread::sleep(next - now);
    }
    sent
}

fn record_answers(
    stop: &AtomicBool,
    ports: &[(u32, usize)],
    vip: Ipv4Addr,
    last_answers: &Mutex<Vec<Option<Instant>>>,
) -> (Vec<Sighting>, u32) {
    realtime::raise();
    let mut capture = Capture::open(&question::answer_filters(vip));
    let mut sightings = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let Some(frame) = capture.read() else { continue };
        let Some(&(_, host)) = ports.iter().find(|(port, _)| *port == frame.ifindex) else { continue };
        let question = question::answered_question(&frame.bytes).map(|number| number as usize);
        last_answers.lock().unwrap()[host - 1] = Some(frame.at);
        sightings.push(Sighting { at: frame.at, host, question });
    }
    sightings.sort_by_key(|sighting: &Sighting| sighting.at);
    (sightings, capture.lost())
}
