"""Writes at one replica of an eventual space, and reads that write at another."""

import sys

import redis

port: int = int(sys.argv[1]) if sys.argv[1:] else 6379

# SEEN and AFTER apply to their own connection, which a pipeline guarantees.
write = redis.Redis(port=port).pipeline(transaction=False)
write.sadd("cart:42", "milk")
write.execute_command("QUORATE", "SEEN")
_, token = write.execute()

read = redis.Redis(port=port + 1, decode_responses=True).pipeline(transaction=False)
read.execute_command("QUORATE", "AFTER", token, 4000)
read.smembers("cart:42")
print(*read.execute()[1])
