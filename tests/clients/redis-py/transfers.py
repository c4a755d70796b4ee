"""Transfers between accounts of all groups, until the input ends: python transfers.py PORT...

Each client has its own first node and goes on at another one when that dies. Amounts move by MULTI, by MULTI with
WATCH, and by scripts, so whatever is lost or done twice, the sum of all accounts stays the same. Ends with 1 if a
reading of all accounts has another sum, or if somebody had to wait for more than WAIT_MAX seconds.
"""

import random
import sys
import threading
import time

import redis

ACCOUNTS = [f"account:{number}" for number in range(12)]
BEGIN = 1000
# Only catches a hang. The goal for the longest wait is in bench/acceptance.toml.
WAIT_MAX = 30.0

TRANSFER = """
local amount = tonumber(ARGV[1])
if tonumber(redis.call('GET', KEYS[1])) < amount then return 'poor' end
redis.call('DECRBY', KEYS[1], amount)
redis.call('INCRBY', KEYS[2], amount)
return 'done'
"""


class Client(threading.Thread):
    def __init__(self, ports, ended):
        super().__init__()
        self.ports, self.ended = ports, ended
        self.done = self.readings = self.refused = 0
        self.longest, self.wrong = 0.0, []

    def run(self):
        at = 0
        while not self.ended.is_set() and not self.wrong:
            node = redis.Redis(
                port=self.ports[at % len(self.ports)], decode_responses=True, socket_timeout=20, retry=None
            )
            try:
                while not self.ended.is_set() and not self.wrong:
                    self.act(node)
            except (redis.ConnectionError, redis.TimeoutError):
                # The node died, or is not there yet: the next one.
                at += 1
                time.sleep(0.02)
            except Exception as error:
                self.wrong.append(f"{type(error).__name__}: {error}")
            finally:
                node.close()

    def act(self, node):
        action = random.choice([self.read, self.by_multi, self.by_watch, self.by_script])
        begun = time.monotonic()
        try:
            action(node)
        except redis.WatchError:
            pass
        except (redis.exceptions.ClusterDownError, redis.exceptions.TryAgainError):
            self.refused += 1
        except redis.ResponseError as error:
            # Nobody knows whether it was written: the sum tells.
            if not str(error).startswith("UNKNOWN"):
                raise
            self.refused += 1
        finally:
            self.longest = max(self.longest, time.monotonic() - begun)

    def read(self, node):
        if random.random() < 0.5:
            amounts = node.mget(ACCOUNTS)
        else:
            with node.pipeline(transaction=True) as pipe:
                for account in ACCOUNTS:
                    pipe.get(account)
                amounts = pipe.execute()
        if sum(map(int, amounts)) != BEGIN * len(ACCOUNTS):
            self.wrong.append(f"the accounts have {amounts}")
        self.readings += 1

    def by_multi(self, node):
        payer, payee = random.sample(ACCOUNTS, 2)
        with node.pipeline(transaction=True) as pipe:
            pipe.decrby(payer, 5).incrby(payee, 5).execute()
        self.done += 1

    def by_watch(self, node):
        payer, payee = random.sample(ACCOUNTS, 2)
        with node.pipeline(transaction=True) as pipe:
            pipe.watch(payer, payee)
            rich, poor = int(pipe.get(payer)), int(pipe.get(payee))
            pipe.multi()
            pipe.set(payer, rich - 3)
            pipe.set(payee, poor + 3)
            pipe.execute()
        self.done += 1

    def by_script(self, node):
        node.eval(TRANSFER, 2, *random.sample(ACCOUNTS, 2), 7)
        self.done += 1


def main():
    ports = [int(port) for port in sys.argv[1:]]
    redis.Redis(port=ports[0]).mset({account: BEGIN for account in ACCOUNTS})
    ended = threading.Event()
    clients = [Client(ports[first:] + ports[:first], ended) for first in range(len(ports)) for _ in range(2)]
    for client in clients:
        client.start()
    print("begun", flush=True)
    sys.stdin.read()
    ended.set()
    for client in clients:
        client.join()

    last = Client(ports, ended)
    last.read(redis.Redis(port=ports[0], socket_timeout=20))
    wrong = [line for client in [*clients, last] for line in client.wrong]
    longest = max(client.longest for client in clients)
    print(f"transfers {sum(client.done for client in clients)}")
    print(f"readings {sum(client.readings for client in clients)}")
    print(f"refused {sum(client.refused for client in clients)}")
    print(f"longest_wait {longest:.3f}")
    if wrong or longest > WAIT_MAX:
        sys.exit("\n".join(wrong) or f"somebody waited {longest:.1f} s")


main()
