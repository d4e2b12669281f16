"""The redis-py client of libraries.rs. It runs rounds until it is killed."""

import itertools
import sys
import time

import redis


def main() -> None:
    # Unlike `from_url`, this constructor retries by default.
    client = redis.Redis(host="127.0.0.1", port=int(sys.argv[-1]))
    for n in itertools.count():
        try:
            client.incr(f"{n}:single")
            pipeline = client.pipeline(transaction=n % 2 == 0)
            pipeline.incr(f"{n}:first").incr(f"{n}:second").execute()
            print("ok")
        except redis.RedisError as error:
            print(repr(error))
        time.sleep(0.005)


main()
