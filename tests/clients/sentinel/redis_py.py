"""redis-py: increments a counter, and five more times after the input ends."""

import select
import sys
import time

import redis

sentinels = [(host, int(port)) for host, port in (argument.split(":") for argument in sys.argv[1:])]
store = redis.Sentinel(sentinels, socket_timeout=3, sentinel_kwargs={"socket_timeout": 1, "retry": None}).master_for("mymaster")
remaining = 5
while remaining:
    try:
        store.incr("redis-py")
        print(time.time_ns() // 1_000_000, flush=True)
        remaining -= len(select.select([sys.stdin], [], [], 0)[0])
    except (redis.ConnectionError, redis.TimeoutError) as error:
        print(error, file=sys.stderr)
    time.sleep(0.02)
