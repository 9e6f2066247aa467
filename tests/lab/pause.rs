//! Lets a host stand still like a virtual machine, except that its clock runs on. `make lab NAME=guest` also stops the clock.

use crate::nemesis::packet;
use crate::net::Net;
use nix::net::if_::if_nametoindex;
use rustix::process::Signal;
use socket2::Socket;
use std::io::Read;
use std::thread::sleep;
use std::time::Duration;

/// Length of a tap device's queue. Later frames are lost.
const MAX_FRAMES: usize = 1000;
const QUEUE_BYTES: usize = 16 << 20;
/// The group of the queues' interfaces on the switch.
const GROUP: u32 = 7;

/// What becomes of the frames for a paused host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Frames {
    Lost,
    /// Its kernel gets them after the pause, before its programs continue.
    Queued,
}

/// Pauses the host at these ports of the switch. `signal` sends a signal to its programs.
pub fn pause(ports: &[String], frames: Frames, time: Duration, mut signal: impl FnMut(Signal)) {
    let mut queues = Vec::new();
    let mut chains = String::new();
    for port in ports {
        let verdict = match frames {
            Frames::Lost => "drop".to_owned(),
            Frames::Queued => {
                queues.push(Queue::new(port));
                format!("fwd to queue-{port}")
            }
        };
        chains += &format!(
            "chain from-{port} {{ type filter hook ingress device {port} priority 0; drop; }}; \
             chain to-{port} {{ type filter hook egress device {port} priority 0; {verdict}; }}; "
        );
    }

    Net.run_on_switch("nft", &[&format!("table netdev pause {{ {chains} }}")]);
    signal(Signal::STOP);
    sleep(time);

    Net.run_on_switch("nft", &["delete table netdev pause"]);
    for queue in &mut queues {
        queue.deliver();
    }
    signal(Signal::CONT);

    if frames == Frames::Queued {
        Net.run_on_switch("ip", &["link", "delete", "group", &GROUP.to_string()]);
    }
}

/// The switch diverts a port's frames to a cable without a host, where they wait in the buffer of a socket.
struct Queue {
    waiting: Socket,
    port: Socket,
}

impl Queue {
    fn new(port: &str) -> Queue {
        let name = format!("queue-{port}");
        let mut steps = vec![format!("link add {name} group {GROUP} type veth peer name end-{port}")];
        for end in [&name, &format!("end-{port}")] {
            steps.push(format!("link set {end} arp off addrgenmode none\nlink set {end} up"));
        }
        Net.switch_batch(steps.into_iter());
        // The kernel then completes checksums, and splits large segments.
        Net.run_on_switch("ethtool", &["-K", &name, "tx", "off"]);

        let port = port.to_owned();
        let open = move || {
            let waiting = packet::bound(if_nametoindex(name.as_str()).unwrap(), libc::ETH_P_ALL as u16);
            rustix::net::sockopt::set_socket_recv_buffer_size_force(&waiting, QUEUE_BYTES).unwrap();
            waiting.set_nonblocking(true).unwrap();
            Queue { waiting, port: packet::sender(if_nametoindex(port.as_str()).unwrap()) }
        };
        Net.inside_switch(open).join().unwrap()
    }

    fn deliver(&mut self) {
        let mut frame = [0; 2000];
        for _ in 0..MAX_FRAMES {
            let Ok(length) = self.waiting.read(&mut frame) else { return };
            self.port.send(&frame[..length]).unwrap();
        }
    }
}
