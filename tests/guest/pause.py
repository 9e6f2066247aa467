"""Stops the guest that owns the VIP, and judges what clients notice. run.sh runs this on the client's host."""

import argparse
import asyncio
import json
import socket
import struct
import sys
from collections import Counter
from itertools import pairwise
from time import monotonic, strftime

# All times are in seconds.
LISTING_TIME = 3  # in which an owner lists its connections for the next one
CALM_TIME = 10  # after the pause; an owner repeats its announcements at most once in this time
PATIENCE = 10  # a request without an answer or a reset then hangs
HARMLESS_PAUSE = 2
MAX_GAP = 1.5
MAX_OVERLAP = 0.5  # one lease
PING_INTERVAL = 0.01
ETH_P_IP = 0x0800


async def ask(reader, writer):
    """Returns the name of the host that answers."""
    async with asyncio.timeout(PATIENCE):
        writer.write(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n")
        await reader.readuntil(b"\r\n\r\n")
        return (await reader.readuntil(b"\n")).decode().strip()


async def fate(client):
    try:
        await client
    except TimeoutError:
        return "hung"
    except (OSError, EOFError):
        return "reset"
    return "lived"


def checksum(data):
    return struct.pack("!H", -int.from_bytes(data) % 0xFFFF)


class Monitor:
    """Speaks QMP, the protocol that controls qemu."""

    async def connect(self, path):
        self.reader, self.writer = await asyncio.open_unix_connection(path)
        await self.execute("qmp_capabilities")

    async def execute(self, command, **arguments):
        self.writer.write(json.dumps({"execute": command, "arguments": arguments}).encode())
        while "return" not in (answer := json.loads(await self.reader.readline())):
            if "error" in answer:
                sys.exit(f"qemu has refused {command}: {answer}")


class Clients:
    def __init__(self, vip):
        self.vip = vip
        self.over = asyncio.Event()
        self.first_answers = []  # the time for each new connection
        self.last_pongs = {}  # the time for each MAC address

    async def ping_all_hosts(self):
        """Pings the VIP in broadcast frames, so that each host that serves it answers."""
        with socket.socket(type=socket.SOCK_DGRAM) as route:
            route.connect((self.vip, 80))
            source = socket.inet_aton(route.getsockname()[0])
        target = socket.inet_aton(self.vip)
        start = struct.pack("!BBHIBB", 0x45, 0, 28, 0, 1, socket.IPPROTO_ICMP)
        ping = start + checksum(start + source + target) + source + target + b"\x08\0" + checksum(b"\x08\0") + bytes(4)
        link = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(ETH_P_IP))

        def receive():
            packet, (*_, mac) = link.recvfrom(64)
            if packet[9] == socket.IPPROTO_ICMP and packet[12:16] == target and packet[20] == 0:
                self.last_pongs[mac] = monotonic()

        asyncio.get_running_loop().add_reader(link, receive)
        while not self.over.is_set():
            link.sendto(ping, ("eth0", ETH_P_IP, 0, 0, b"\xff" * 6))
            await asyncio.sleep(PING_INTERVAL)

    async def idle(self, reader, writer):
        await self.over.wait()
        await ask(reader, writer)

    async def busy(self, reader, writer):
        while not self.over.is_set():
            await asyncio.sleep(0.2)
            await ask(reader, writer)

    async def download(self, reader, writer):
        writer.write(b"GET /download HTTP/1.1\r\nHost: vip\r\n\r\n")
        while not self.over.is_set():
            await asyncio.wait_for(reader.readexactly(4096), PATIENCE)

    async def visit(self):
        """Uses a new connection for 4 s."""
        reader, writer = await asyncio.wait_for(asyncio.open_connection(self.vip, 80), PATIENCE)
        try:
            await ask(reader, writer)
            self.first_answers.append(monotonic())
            for _ in range(10):
                await asyncio.sleep(0.4)
                await ask(reader, writer)
        finally:
            writer.close()

    async def visitors(self):
        """Starts ten visits a second. Returns the start, the fate and the end of each."""

        async def timed_visit():
            return monotonic(), await fate(self.visit()), monotonic()

        visits = []
        while not self.over.is_set():
            visits.append(asyncio.create_task(timed_visit()))
            await asyncio.sleep(0.1)
        return await asyncio.gather(*visits)


async def main(options):
    monitor, clients = Monitor(), Clients(options.vip)
    await monitor.connect(options.monitor)
    pings = asyncio.create_task(clients.ping_all_hosts())

    residents = []
    for use in [clients.idle, clients.busy, clients.download] * 5:
        connection = await asyncio.open_connection(options.vip, 80)
        await ask(*connection)
        residents.append(asyncio.create_task(fate(use(*connection))))
    await asyncio.sleep(LISTING_TIME)
    if len(clients.last_pongs) != 1 or await ask(*await asyncio.open_connection(options.vip, 80)) != "lb1":
        sys.exit("FAILED: the guest has lost the VIP before its pause")

    await monitor.execute("stop")
    stopped = monotonic()
    visitors = asyncio.create_task(clients.visitors())
    await asyncio.sleep(options.seconds)
    if options.announce:
        # These are qemu's values for a live migration.
        await monitor.execute("announce-self", initial=50, max=550, rounds=5, step=100)
    resumed, time_of_day = monotonic(), strftime("%T")
    await monitor.execute("cont")
    await asyncio.sleep(CALM_TIME)
    ended = monotonic()
    clients.over.set()

    await pings
    old, visits = Counter(await asyncio.gather(*residents)), await visitors
    new = Counter(outcome for _, outcome, _ in visits)
    gap = max(later - earlier for earlier, later in pairwise(sorted([stopped, *clients.first_answers, ended])))
    overlap = max([resumed, *sorted(clients.last_pongs.values())[:-1]]) - resumed
    print(
        f"{time_of_day} {options.seconds:3} s, {'announced' if options.announce else 'silent':9} | gap {gap * 1000:4.0f} ms"
        f" | two hosts {overlap * 1000:3.0f} ms | old {dict(old)} | new {dict(new)}"
    )

    # While the resumed guest serves the VIP, it resets the other host's connections that reach it.
    resets = [(start, end) for start, outcome, end in visits if outcome == "reset"]
    rules = {
        "another host takes over": len(clients.last_pongs) > 1,
        "no connection hangs": not old["hung"] and not new["hung"],
        "old connections outlast a short pause": options.seconds > HARMLESS_PAUSE or not old["reset"],
        "only the return resets new connections": all(start < resumed + MAX_OVERLAP and end > resumed for start, end in resets),
        f"the gap is under {MAX_GAP} s": gap < MAX_GAP,
        f"two hosts answer for under {MAX_OVERLAP} s": overlap < MAX_OVERLAP,
    }
    broken = [rule for rule, holds in rules.items() if not holds]
    if broken:
        for start, outcome, end in visits:
            if outcome != "lived":
                print(f"  {outcome}: a connection from {start - resumed:.2f} to {end - resumed:.2f} s after the return")
        sys.exit(f"FAILED: expected that {', and that '.join(broken)}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("monitor", help="path of qemu's QMP socket")
    parser.add_argument("vip")
    parser.add_argument("seconds", type=int, help="length of the pause")
    parser.add_argument("--announce", action="store_true", help="let the guest announce its addresses afterwards")
    asyncio.run(main(parser.parse_args()))
