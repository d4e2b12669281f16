"""A client for libraries.rs. It runs rounds until its input ends, and prints whether the rate limiter admitted each."""

import select
import sys

import limits
import redis

client = redis.Redis.from_url(sys.argv[1])
storage = limits.storage.storage_from_string(sys.argv[1])
limiter = limits.strategies.FixedWindowRateLimiter(storage)


def check_and_set(pipe):
    seen = int(pipe.get("watched") or 0)
    pipe.multi()
    pipe.set("watched", seen + 1)


while not select.select([sys.stdin], [], [], 0)[0]:
    client.pipeline(transaction=False).incr("piped", 3).decr("piped", 2).execute()
    left, right = client.pipeline().incr("left").incr("right").execute()
    assert left == right
    client.transaction(check_and_set, "watched")
    with client.lock("lock", timeout=600, sleep=0.001) as lock:
        seen = int(client.get("locked") or 0)
        lock.extend(1)
        client.set("locked", seen + 1)
    print(int(limiter.hit(limits.parse("75/hour"), "everybody")))
