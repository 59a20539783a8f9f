"""Runs random commands on a server, and leaves it in a state that time does not change."""

import re
import time

from commands import SHORT_MS, Commands
from resp import ErrorReply, Failure, wait_until

# A random command may meet the wrong data. These errors mean that the command itself is wrong.
MALFORMED = re.compile("unknown (sub)?command|wrong number of arg|syntax error|EXECABORT|READONLY", re.IGNORECASE)
LEASE_MS = 300


class Workload:
    def __init__(self, server, random, field_expiry, size, first_id=0):
        self.client = server.client
        self.commands = Commands(random, field_expiry, 2 + size // 500, first_id)
        self.field_expiry = field_expiry
        self.deadlines_end = 0

    def run(self, count):
        commands = self.commands.batch(count)
        refused = 0
        for command, reply in zip(commands, self.client.attempt(commands), strict=True):
            if isinstance(reply, ErrorReply):
                refused += 1
                if MALFORMED.search(reply):
                    raise Failure(f"{command!r:.200}: {reply}")
        if refused > 20 + len(commands) // 3:
            raise Failure(f"the server refused {refused} of {len(commands)} commands")
        self.note_deadline(SHORT_MS)
        self.let_expire()

    def add_specimens(self, prefix):
        self.client.pipeline(self.commands.specimens(prefix))

    def let_expire(self):
        """Lets a key and a field expire, and waits until the server has removed them."""
        self.client.call("SET", "expired", "value", "PX", 1)
        wait_until("a key has expired", lambda: not self.client.call("EXISTS", "expired"))
        if self.field_expiry:
            self.client.call("HSET", "partly-expired", "stays", 1, "goes", 2)
            self.client.call("HPEXPIRE", "partly-expired", 1, "FIELDS", 1, "goes")
            wait_until("a field has expired", lambda: self.client.call("HLEN", "partly-expired") == 1)

    def rewrite_aof(self):
        """Rewrites the AOF so that its base has short expiries, which only the commands after it renew.

        If the machine pauses and a renewal is late, the server deletes that data and logs the deletion. The AOF
        leads to the state of the server either way.
        """
        leases = [("SELECT", 7), ("SET", "lease", "value", "PX", LEASE_MS)]
        renewals = [("PEXPIREAT", "lease", self.commands.far())]
        if self.field_expiry:
            fields = ("FIELDS", 1, "renewed")
            leases += [("HSET", "leases", "stays", 1, "renewed", 2), ("HPEXPIRE", "leases", LEASE_MS, *fields)]
            renewals += [("HPEXPIREAT", "leases", self.commands.far(), *fields)]
        self.client.pipeline([*leases, ("BGREWRITEAOF",), *renewals])
        self.note_deadline(LEASE_MS)

        def rewritten():
            info = self.client.info("persistence")
            return info["aof_rewrite_in_progress"] == info["aof_rewrite_scheduled"] == "0"

        wait_until("the AOF is rewritten", rewritten)
        if self.client.info("persistence")["aof_last_bgrewrite_status"] != "ok":
            raise Failure("the AOF rewrite failed")

    def note_deadline(self, milliseconds):
        self.deadlines_end = max(self.deadlines_end, time.time() + milliseconds / 1000)

    def outlast_deadlines(self):
        """Waits until every short expiry lies in the past, so that whoever misses a renewal loses the data."""
        wait_until("the short expiries have passed", lambda: time.time() > self.deadlines_end)
