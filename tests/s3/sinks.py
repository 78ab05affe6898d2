"""Receivers of events on loopback: a webhook, and real brokers. Each can be killed and started again with what it had."""

import base64
import contextlib
import http.server
import json
import os
import signal
import socket
import ssl
import subprocess
import threading

import pytest

import daemons
import fronts
import loopback
from polling import until
from ports import free_ports

SECRET = "a-secret-of-the-sink"


def certify(folder, names=f"IP:{loopback.HOST}"):
    """Returns the files of a new certificate and of its key."""
    certificate, key = folder / "sink.crt", folder / "sink.key"
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2",
         "-subj", f"/CN={loopback.HOST}", "-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE",
         "-keyout", key, "-out", certificate],
        check=True, capture_output=True,
    )
    return certificate, key


class Webhook:
    """Keeps what it has answered with 200. `inspect` sees each message before the answer."""

    def __init__(self, tls=None, tls12_suites=None):
        self.received, self.status, self.inspect = [], 200, lambda message: None
        hook = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self):
                message = json.loads(self.rfile.read(int(self.headers["content-length"])))
                is_known = (self.path, self.headers["authorization"]) == ("/events?from=s3", f"Bearer {SECRET}")
                status = hook.status if is_known else 401
                if status == 200:
                    hook.inspect(message)
                    hook.received.append(message)
                self.send_response(status)
                self.send_header("content-length", "0")
                self.end_headers()

            def log_message(self, *words):
                pass

        class Server(http.server.ThreadingHTTPServer):
            address_family = loopback.FAMILY
            request_queue_size = 128

            def handle_error(self, request, address):
                """Gateways hang up when they are killed, and after a refusal."""

        self.server = Server((loopback.HOST, 0), Handler)
        self.settings = {"url": f"http{'s' if tls else ''}://{loopback.address(self.server.server_port)}/events?from=s3"}
        if tls:
            self.server.socket = fronts.context_of(tls, tls12_suites).wrap_socket(self.server.socket, server_side=True)
            self.settings["ca_certificate"] = str(tls[0])
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def close(self):
        self.server.shutdown()
        self.server.server_close()


class Broker:
    """A broker's process. `prepare` makes the place that stores events, and `messages` reads all that it holds."""

    def __init__(self, folder, tools):
        self.tools = tools
        self.folder, self.port, self.process = folder / type(self).__name__, free_ports(), None
        self.folder.mkdir()
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(self.folder)}

    def program(self, pattern):
        root = daemons.debian_files(self.tools, "brokers", pattern)
        self.environment = daemons.libraries_of(root) | self.environment
        return next(root.glob(pattern))

    def spawn(self, *command):
        with open(self.folder / "output", "ab") as log:
            return subprocess.Popen(
                list(map(str, command)), env=self.environment, cwd=self.folder,
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )

    def start(self):
        self.process = self.spawn(*self.command())

        def listens():
            assert self.process.poll() is None, (self.folder / "output").read_text()[-3000:]
            return daemons.listens(self.port)

        until(listens, "the broker listens", 300)

    def kill(self):
        if self.process and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    close = kill


class Nats(Broker):
    def __init__(self, folder, tools, tls):
        super().__init__(folder, tools)
        self.tls = tls
        self.settings = {"url": f"nats://{loopback.address(self.port)}", "topic": "s3.events", "user": "plinth"}
        self.settings["ca_certificate"] = str(tls[0])

    def command(self):
        return [
            self.program("usr/sbin/nats-server"), "-js", "-sd", self.folder, "-a", loopback.HOST, "-p", self.port,
            "--user", "plinth", "--pass", SECRET, "--tls", "--tlscert", self.tls[0], "--tlskey", self.tls[1],
        ]

    def tls_first(self):
        """Debian's server is too old for `handshake_first`. This front greets as one with it does: after the handshake."""

        def serve(near, far):
            near.sendall(far.makefile("rb").readline())
            with ssl.create_default_context(cafile=self.tls[0]).wrap_socket(far, server_hostname=loopback.HOST) as secure:
                fronts.relay(near, secure)

        return fronts.Front(fronts.context_of(self.tls), self.port, serve)

    @contextlib.contextmanager
    def requests(self):
        with socket.create_connection((loopback.HOST, self.port), timeout=30) as plain:
            plain.makefile("rb").readline()
            with ssl.create_default_context(cafile=self.tls[0]).wrap_socket(plain, server_hostname=loopback.HOST) as secure:
                lines = secure.makefile("rb")
                secure.sendall(f"CONNECT {json.dumps({'user': 'plinth', 'pass': SECRET})}\r\nSUB answer 1\r\n".encode())

                def ask(subject, document):
                    body = json.dumps(document)
                    secure.sendall(f"PUB $JS.API.{subject} answer {len(body)}\r\n{body}\r\n".encode())
                    while not (line := lines.readline()).startswith(b"MSG"):
                        assert line and not line.startswith(b"-ERR"), line
                    return json.loads(lines.read(int(line.split()[-1]) + 2))

                yield ask

    def prepare(self):
        with self.requests() as ask:
            assert "error" not in ask("STREAM.CREATE.S3", {"name": "S3", "subjects": ["s3.events"], "storage": "file"})

    def messages(self):
        with self.requests() as ask:
            last = ask("STREAM.INFO.S3", {})["state"]["last_seq"]
            stored = [ask("STREAM.MSG.GET.S3", {"seq": number + 1})["message"] for number in range(last)]
        return [json.loads(base64.b64decode(message["data"])) for message in stored]


class Amqp(Broker):
    def __init__(self, folder, tools, tls):
        super().__init__(folder, tools)
        self.pika, self.mapper = pytest.importorskip("pika"), None
        self.settings = {"url": f"amqp://{loopback.address(self.port + 1)}", "topic": "events", "user": "plinth"}
        self.settings["ca_certificate"] = str(tls[0])
        (self.folder / "plugins").write_text("[].")
        (self.folder / "rabbitmq.conf").write_text(
            f"listeners.tcp.1 = {loopback.HOST}:{self.port}\nlisteners.ssl.1 = {loopback.HOST}:{self.port + 1}\n"
            f"ssl_options.certfile = {tls[0]}\nssl_options.keyfile = {tls[1]}\nssl_options.verify = verify_none\n"
            f"default_user = plinth\ndefault_pass = {SECRET}\n"
        )
        distribution = "-kernel inet_dist_use_interface " + ("{0,0,0,0,0,0,0,1} -proto_dist inet6_tcp" if loopback.IPV6 else "{127,0,0,1}")
        self.environment |= {
            "RABBITMQ_CONFIG_FILE": f"{self.folder}/rabbitmq.conf", "RABBITMQ_CONF_ENV_FILE": f"{self.folder}/none",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{self.folder}/plugins", "RABBITMQ_NODENAME": "events@localhost",
            "RABBITMQ_MNESIA_BASE": f"{self.folder}/data", "RABBITMQ_LOG_BASE": f"{self.folder}/log",
            "ERL_EPMD_ADDRESS": loopback.HOST, "ERL_EPMD_PORT": str(self.port + 2), "RABBITMQ_DIST_PORT": str(self.port + 3),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": f"+S 1 {distribution}", "LANG": "C.UTF-8",
        }
        if loopback.IPV6:
            (self.folder / "inetrc").write_text("{inet6, true}.\n")
            self.environment["ERL_INETRC"] = f"{self.folder}/inetrc"
            # pika wakes its own loop through a connection to 127.0.0.1.
            self.pika.compat.nonblocking_socketpair = lambda: socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)

    def command(self):
        server = self.program("usr/lib/rabbitmq/lib/*/sbin/rabbitmq-server")
        erlang = self.program("usr/lib/erlang/erts-*/bin/erlexec").parent
        # Debian's `erl` is a script that knows only the installed place.
        if not self.mapper:
            (self.folder / "erl").symlink_to(erlang / "erlexec")
            self.environment |= {"ROOTDIR": str(erlang.parents[1]), "BINDIR": str(erlang), "EMU": "beam", "PROGNAME": "erl"}
            self.environment["PATH"] = f"{self.folder}:{os.environ['PATH']}"
            # Erlang would start its port mapper as a daemon, which outlives the test.
            self.mapper = self.spawn(erlang / "epmd")
        return [server]

    def call(self, module, function, argument):
        """Calls a function of RabbitMQ's, as rabbitmqctl would, and returns its result as text. The caller listens on no port."""
        code = f'io:format("~p", [erpc:call(events@localhost, {module}, {function}, [{argument}])]), halt().'
        options = ["+S", "1", "-noshell", "-sname", "test@localhost", "-dist_listen", "false"]
        options += ["-proto_dist", "inet6_tcp"] * loopback.IPV6
        return subprocess.check_output([self.folder / "erl", *options, "-eval", code], env=self.environment, cwd=self.folder, text=True)

    def connect(self):
        credentials = self.pika.PlainCredentials("plinth", SECRET)
        return self.pika.BlockingConnection(self.pika.ConnectionParameters(loopback.HOST, self.port, credentials=credentials))

    def prepare(self):
        with self.connect() as connection:
            connection.channel().queue_declare("events", durable=True)

    def messages(self):
        found = []
        # Without acknowledgements they stay in the queue.
        with self.connect() as connection:
            channel = connection.channel()
            while (got := channel.basic_get("events"))[0]:
                assert (got[1].delivery_mode, got[1].content_type) == (2, "application/json")
                found.append(json.loads(got[2]))
        return found

    def close(self):
        self.kill()
        if self.mapper:
            self.mapper.kill()
            self.mapper.wait()


class MockKafka:
    """The three brokers that librdkafka has for tests, and its consumer. They are not Kafka, and know no TLS or SASL."""

    def __init__(self):
        daemons.needs_address("127.0.0.1", "the mock brokers of librdkafka listen on no other")
        self.library = pytest.importorskip("confluent_kafka")
        self.owner = self.library.Producer({"test.mock.num.brokers": 3, "log_level": 0})
        self.ports = [broker.port for broker in self.owner.list_topics("events", timeout=30).brokers.values()]
        self.address = f"127.0.0.1:{self.ports[0]}"
        self.settings = {"url": f"kafka://{self.address}", "topic": "events", "secret_file": None}

    def records(self, count):
        consumer = self.library.Consumer({"bootstrap.servers": self.address, "group.id": "test", "check.crcs": True})
        with contextlib.closing(consumer):
            partitions = consumer.list_topics("events", timeout=30).topics["events"].partitions
            consumer.assign([self.library.TopicPartition("events", partition, 0) for partition in partitions])
            return consumer.consume(count, timeout=30)
