"""Time-bounded Redis and TCP loads for `links`, a control for stalls, and the network namespaces that they run in."""

from __future__ import annotations

import ctypes
import fcntl
import os
import selectors
import socket
import struct
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

CLONE_NEWNET = 0x40000000
SIOCSIFFLAGS = 0x8914
IFF_UP = 1
WARM_UP_SECONDS = 1
DRAIN_SECONDS = 6
CONTROL_PERIOD_SECONDS = 0.001
STALL_SECONDS = 0.002


def libc(function: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")


def isolate() -> None:
    """Moves this process to a new network namespace, where all loopback ports are free."""
    libc("unshare", CLONE_NEWNET)
    with socket.socket() as handle:
        fcntl.ioctl(handle, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


@contextmanager
def inside(netns: str) -> Iterator[None]:
    with open("/proc/thread-self/ns/net") as home, open(netns) as target:
        libc("setns", target.fileno(), CLONE_NEWNET)
        try:
            yield
        finally:
            libc("setns", home.fileno(), CLONE_NEWNET)


def bytes_sent(hosts: list[str]) -> int:
    total = 0
    for netns in hosts:
        with inside(netns):
            total += int(Path("/proc/thread-self/net/dev").read_text().split("eth0:")[1].split()[8])
    return total


class TcpFlow(threading.Thread):
    """A bulk transfer from the first host to the second. `rate` is in bytes per second, after the warm-up."""

    def __init__(self, hosts: list[str], seconds: float, congestion_control: str) -> None:
        super().__init__(daemon=True)
        self.seconds, self.rate = seconds, 0.0
        with inside(hosts[1]):
            listener = socket.create_server(("10.76.0.2", 0))
        with listener, inside(hosts[0]):
            self.sender = socket.create_connection(listener.getsockname(), timeout=5)
            self.receiver = listener.accept()[0]
        self.sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, congestion_control.encode())
        self.start()

    def run(self) -> None:
        begin, block = time.monotonic() + WARM_UP_SECONDS, bytearray(1 << 20)
        with self.sender, self.receiver, selectors.DefaultSelector() as selector:
            selector.register(self.sender, selectors.EVENT_WRITE)
            selector.register(self.receiver, selectors.EVENT_READ)
            while (now := time.monotonic()) < begin + self.seconds:
                for key, _ in selector.select(0.1):
                    if key.fileobj is self.sender:
                        self.sender.send(block)
                    elif (length := self.receiver.recv_into(block)) and now >= begin:
                        self.rate += length / self.seconds


class Control(threading.Thread):
    """A real-time thread that only sleeps. If it wakes late, the machine has stalled, and not just the replicas."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.stalls: list[tuple[float, float]] = []
        self.stopped = threading.Event()

    def __enter__(self) -> Control:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.join()

    def run(self) -> None:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        while not self.stopped.is_set():
            due = time.monotonic() + CONTROL_PERIOD_SECONDS
            time.sleep(CONTROL_PERIOD_SECONDS)
            if (late := time.monotonic() - due) >= STALL_SECONDS:
                self.stalls.append((due, late))

    def summary(self, begin: float, end: float) -> dict[str, float]:
        stalls = [late for at, late in self.stalls if begin <= at < end]
        return {"control stalls/s": len(stalls) / (end - begin), "longest stall, ms": max(stalls, default=0) * 1e3}


def sync_in_loops(directory: Path, loops: int, seconds: float) -> None:
    """Overwrites and syncs two blocks as fast as possible, in a file per loop."""
    end = time.monotonic() + seconds

    def loop(number: int) -> None:
        with open(directory / f"syncs-{number}", "wb", buffering=0) as file:
            while time.monotonic() < end:
                os.pwrite(file.fileno(), bytes(8192), 0)
                os.fdatasync(file.fileno())

    with ThreadPoolExecutor(loops) as threads:
        list(threads.map(loop, range(loops)))


class Writer:
    """A connection that sends the same pipeline of SETs whenever the previous one is answered."""

    def __init__(self, connection: socket.socket, pipeline: bytes, selector: selectors.BaseSelector) -> None:
        self.connection, self.pipeline, self.selector = connection, pipeline, selector
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setblocking(False)
        selector.register(connection, selectors.EVENT_READ, self)
        self.begin()

    def begin(self) -> None:
        self.started, self.unsent, self.replies = time.monotonic(), memoryview(self.pipeline), b""
        self.send()

    def send(self) -> None:
        with suppress(BlockingIOError):
            self.unsent = self.unsent[self.connection.send(self.unsent) :]
        self.selector.modify(self.connection, selectors.EVENT_READ | (selectors.EVENT_WRITE if self.unsent else 0), self)

    def receive(self) -> None:
        data = self.connection.recv(1 << 16)
        if not data:
            raise ConnectionError("the replica closed the connection")
        self.replies += data


@dataclass
class Writes:
    latencies: list[float]
    """Seconds per pipeline, including those that failed or were never answered."""
    per_second: float = 0
    succeeded: int = 0
    errors: int = 0


def write(port: int, size: int, writers: int, depth: int, seconds: float) -> Writes:
    """Runs closed-loop writers. The counts cover the whole run; the rate and the latencies exclude the warm-up."""
    result, value = Writes([]), os.urandom(size)
    begin = time.monotonic() + WARM_UP_SECONDS
    end = begin + seconds

    def finish(writer: Writer) -> None:
        now, succeeded = time.monotonic(), writer.replies.count(b"+OK\r\n")
        result.succeeded += succeeded
        result.errors += depth - succeeded
        overlap = min(now, end) - max(writer.started, begin)
        if overlap > 0:
            # A pipeline that crosses an edge of the window counts in proportion, which matters when it takes seconds.
            result.per_second += succeeded * overlap / (now - writer.started) / seconds
            result.latencies.append(now - writer.started)

    with selectors.DefaultSelector() as selector, ExitStack() as connections:
        for number in range(writers):
            keys = range(number * depth, (number + 1) * depth)
            pipeline = b"".join(b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$%d\r\n%b\r\n" % (key, size, value) for key in keys)
            Writer(connections.enter_context(socket.create_connection(("127.0.0.1", port), timeout=5)), pipeline, selector)
        while selector.get_map() and time.monotonic() < end + DRAIN_SECONDS:
            for key, events in selector.select(0.1):
                writer = key.data
                if events & selectors.EVENT_WRITE:
                    writer.send()
                if events & selectors.EVENT_READ:
                    writer.receive()
                if writer.replies.count(b"\n") == depth:
                    finish(writer)
                    if time.monotonic() < end:
                        writer.begin()
                    else:
                        selector.unregister(writer.connection)
        for key in selector.get_map().values():
            finish(key.data)
    return result
