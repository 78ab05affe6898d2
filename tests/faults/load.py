"""A load of several clients that remembers what was promised to it, and checks it afterwards.

Each client is the only writer of its own keys, so that what a key may hold is known exactly: the last acknowledged
value, or one of the values whose writes ended without an answer (those may take effect at any later time).

A few keys are shared: all clients write, delete and list them at once, with conditions. Only the checker of
crates/history can judge those; it gets the history of all requests.

PLINTH_LOAD_REST_SECONDS: how long a client waits between two requests (0.004 unless told); more for runs of many minutes.
"""

import contextlib
import hashlib
import itertools
import os
import pathlib
import random
import threading
import time

import wire
from history import History, RecordedS3
from polling import polls

BUCKET = "faults"
MIB = 1 << 20
# Around the limits inside the server: inline rows, frames, packs, whole stripes.
SIZES = [0, 100, 4096, 5000, 65_492, 70_000, 300_000, MIB + 1, 4 * MIB]
WEIGHTS = [2, 20, 20, 15, 8, 10, 8, 4, 1]
PARTS = [5 * MIB, 123_456]
# Between two requests of a client: the servers, not the interpreter, shall be busy.
REST_SECONDS = float(os.environ.get("PLINTH_LOAD_REST_SECONDS", "0.004"))
ABSENT = None
SHARED_KEYS = [f"shared/{number}" for number in range(8)]
# Pages of a LIST of the shared keys: several, so that writes fall between them.
SHARED_PAGE_KEYS_MAX = 3
# Answers below which a history proves nothing. A load that ends earlier goes on until it has them, or for so long.
ANSWERED_MIN = 500
ANSWERED_SECONDS_MAX = 60


def body(key, serial, size):
    """The bytes of one write: no two writes share any."""
    return random.Random(f"{key} {serial}").randbytes(size)


def digest(content):
    return hashlib.sha256(content).hexdigest()


class Key:
    """What a key may hold."""

    def __init__(self):
        self.value = ABSENT
        self.maybe = set()
        self.serial = 0

    def allows(self, found):
        return found == self.value or found in self.maybe


class Client(threading.Thread):
    """One closed loop over its own keys."""

    def __init__(self, load, number):
        super().__init__(daemon=True)
        self.load = load
        self.number = number
        self.rng = random.Random(f"{load.seed} {number}")
        # Half of the clients repeat their writes as one request, the others as several.
        self.s3 = load.connect(tokens=number % 2 == 0)
        self.keys = {}
        self.acks = []
        self.problems = []
        self.reads = 0
        self.refusals = {}
        self.shared_etags = {}
        self.shared_serial = 0
        self.busy = threading.Lock()

    def run(self):
        while not self.load.ends.is_set():
            try:
                with self.busy:
                    self.step()
            except Exception as error:  # A broken client must not look like a quiet one.
                self.problems.append(f"client {self.number}: {error!r}")
                return
            self.load.ends.wait(self.load.rest_seconds)

    def step(self):
        if self.rng.random() < 0.1:
            self.share()
            return
        dice = self.rng.random()
        present = [key for key, state in self.keys.items() if state.value is not ABSENT] if dice < 0.45 else []
        if dice < 0.30 and present:
            self.read(self.rng.choice(present))
        elif dice < 0.36 and present:
            self.write(self.rng.choice(present), delete=True)
        elif dice < 0.45 and present:
            self.write(self.rng.choice(present))
        else:
            key = f"c{self.number}/{len(self.keys):06}"
            self.keys[key] = Key()
            self.write(key, parts=dice > 0.985)

    def share(self):
        """One request to a key that all clients write. Any answer may be right: the checker decides."""
        key = self.rng.choice(SHARED_KEYS)
        self.shared_serial += 1
        content = body(key, f"{self.number}.{self.shared_serial}", 100)
        etag = self.shared_etags.get(key, '"never"')
        requests = [
            lambda: self.s3.put(BUCKET, key, content),
            lambda: self.s3.put(BUCKET, key, content, {"if-none-match": "*"}),
            lambda: self.s3.put(BUCKET, key, content, {"if-match": etag}),
            lambda: self.s3.delete(BUCKET, key),
            lambda: self.s3.keys(BUCKET, "shared/", SHARED_PAGE_KEYS_MAX),
            lambda: self.shared_etags.update({key: self.s3.request("GET", f"/{BUCKET}/{key}")[1]["etag"]}),
        ]
        try:
            self.rng.choices(requests, [2, 3, 3, 2, 2, 5])[0]()
        except (wire.Refused, wire.Unknown):
            pass  # The history has it.

    def write(self, key, delete=False, parts=False):
        state = self.keys[key]
        state.serial += 1
        if delete:
            contents, value = [], ABSENT
        elif parts:
            contents = [body(key, f"{state.serial}.{index}", size) for index, size in enumerate(PARTS)]
            value = digest(b"".join(contents))
        else:
            contents = [body(key, state.serial, self.rng.choices(SIZES, WEIGHTS)[0])]
            value = digest(contents[0])
        began = time.monotonic()
        try:
            if delete:
                self.s3.delete(BUCKET, key)
            elif parts:
                self.s3.put_parts(BUCKET, key, contents)
            else:
                self.s3.put(BUCKET, key, contents[0])
        except wire.Unknown:
            state.maybe.add(value)
            return
        except wire.Refused as refused:
            self.refusals[str(refused)] = self.refusals.get(str(refused), 0) + 1
            # A multipart upload is several requests: a late refusal may follow a Complete that took effect.
            if parts:
                state.maybe.add(value)
            return
        state.value = value
        self.acks.append((began, time.monotonic(), sum(map(len, contents))))

    def read(self, key):
        try:
            content = self.s3.get_or_none(BUCKET, key)
        except (wire.Refused, wire.Unknown) as error:
            self.problems.append(f"{key}: an acknowledged object could not be read: {error}")
            return
        self.reads += 1
        found = ABSENT if content is None else digest(content)
        if not self.keys[key].allows(found):
            self.problems.append(f"{key}: read {describe(content)}, which was never written or was replaced")


def describe(content):
    return "nothing" if content is None else f"{len(content)} bytes with SHA-256 {digest(content)[:12]}…"


class Load:
    """All clients; a `with` block around the time that they run."""

    def __init__(self, cluster, clients=8, seed=1, rest_seconds=REST_SECONDS):
        self.rest_seconds = rest_seconds
        self.cluster = cluster
        self.seed = seed
        self.ends = threading.Event()
        self.history = History()
        self.connect().make_bucket(BUCKET)
        self.clients = [Client(self, number) for number in range(clients)]

    def connect(self, tokens=False):
        """A client whose requests belong to the history."""
        cluster = self.cluster
        return RecordedS3(self.history, cluster.endpoint, cluster.access_key, cluster.secret_key, tokens=tokens)

    def __enter__(self):
        for client in self.clients:
            client.start()
        return self

    def __exit__(self, failure, *_):
        if failure is None:
            self.wait_for_answers()
        self.stop()

    @contextlib.contextmanager
    def paused(self):
        """No client has a request under way."""
        with contextlib.ExitStack() as held:
            for client in self.clients:
                held.enter_context(client.busy)
            yield

    def wait_for_answers(self):
        return any(self.history.answered >= ANSWERED_MIN for _ in polls(ANSWERED_SECONDS_MAX, every=0.02))

    def stop(self):
        self.ends.set()
        for client in self.clients:
            client.join(120)
            if client.is_alive():
                client.problems.append(f"client {client.number} hangs in a request")

    def acks(self):
        return sorted(ack for client in self.clients for ack in list(client.acks))

    def wait_for_acks(self, count, seconds=30):
        """Waits until `count` more writes were acknowledged; True when they came."""
        wanted = len(self.acks()) + count
        return any(len(self.acks()) >= wanted for _ in polls(seconds, every=0.02))

    def wait_for_write_since(self, since, seconds, size_min=0):
        """Waits for an acknowledgement of a write of `size_min` bytes that began after `since`; its seconds, or None."""
        for _ in polls(since + seconds - time.monotonic(), every=0.02):
            ends = [end for begin, end, size in self.acks() if begin >= since and size >= size_min]
            if ends:
                return min(ends) - since
        return None

    def seconds_without_write(self, since, until):
        """The longest stretch of `since..until` without an acknowledgement."""
        ends = sorted(end for _, end, _ in self.acks() if since <= end <= until)
        edges = [since, *ends, until]
        return max(later - earlier for earlier, later in itertools.pairwise(edges))

    def problems(self):
        return [problem for client in self.clients for problem in client.problems]

    def check_everything(self):
        """Reads every key, lists the bucket and checks the history; returns what is wrong and how many keys were read."""
        problems, s3 = [], self.connect()
        states = {key: state for client in self.clients for key, state in client.keys.items()}
        for key, state in states.items():
            content = s3.get_or_none(BUCKET, key)
            found = ABSENT if content is None else digest(content)
            if not state.allows(found):
                wanted = "nothing" if state.value is ABSENT else f"SHA-256 {state.value[:12]}…"
                problems.append(f"{key}: {describe(content)} where {wanted} was acknowledged")
        # What other clients of the history wrote: it is no proof of a key that nobody reads back.
        for key in self.history.keys - states.keys():
            s3.get_or_none(BUCKET, key)
        listed = s3.keys(BUCKET)
        if listed != sorted(set(listed)):
            problems.append("LIST is out of order or has a key twice")
        seen = set(listed)
        problems += [f"{key}: in LIST, but never written" for key in seen - states.keys() - set(SHARED_KEYS)]
        for key, state in states.items():
            if state.value is not ABSENT and ABSENT not in state.maybe and key not in seen:
                problems.append(f"{key}: acknowledged, but not in LIST")
            if state.value is ABSENT and not state.maybe and key in seen:
                problems.append(f"{key}: deleted or never acknowledged, but in LIST")
        program = pathlib.Path(self.cluster.plinth).with_name("plinth-history")
        passes, report = self.history.check(program, self.cluster.folder / "history.jsonl", ANSWERED_MIN)
        print(f"    {report.splitlines()[-1]}", flush=True)
        if not passes:
            problems.append(report)
        return problems, len(states)
