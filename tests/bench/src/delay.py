"""Links the TAP devices `near` and `far` with a delay in each direction, because not every kernel has netem."""

import collections
import fcntl
import os
import select
import struct
import sys
import time

TUNSETIFF = 0x400454CA
TAP_WITHOUT_HEADER = 0x1002


def tap(name: bytes) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name, TAP_WITHOUT_HEADER))
    return device


def relay(near: int, far: int, delay: float) -> None:
    queue: collections.deque[tuple[float, int, bytes]] = collections.deque(maxlen=50_000)
    while True:
        timeout = max(queue[0][0] - time.monotonic(), 0) if queue else None
        for device in select.select([near, far], [], [], timeout)[0]:
            queue.append((time.monotonic() + delay, far if device == near else near, os.read(device, 2048)))
        while queue and queue[0][0] <= time.monotonic():
            _, device, frame = queue.popleft()
            try:
                os.write(device, frame)
            except OSError:  # The device is not up yet.
                continue


relay(tap(b"near"), tap(b"far"), float(sys.argv[1]))
