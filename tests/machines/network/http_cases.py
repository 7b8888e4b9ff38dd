"""Seeded HTTP exchanges: a client's request, and the behaviour of the backend. `|` stands for CRLF."""

import dataclasses
import random

IDEMPOTENT = ["GET", "HEAD", "PUT", "DELETE", "OPTIONS"]
TARGETS = r"""/ /a/b.html /a?b=c&d /? /a%20b?q=%2F /a;v=1 //a///b /a/..b /{a}?[b]=^ /"a" /a\b /Ã¼?Ã¼ /?q=up{job="a"} /<a>`?<b>
    /?ü /api /api/x?y /%61pi/x //api//x /api%2Fx /apix /API /shop /SHOP/a%20b?q=1 /shop//a/b""".split()
REQUEST_FIELDS = [
    *"""Accept: */*
    aCCept-Encoding: gzip, br
    Cookie: a=1; b="2"
    Authorization: Bearer a
    Range: bytes=0-
    X-Twice: 1|X-Twice: 2
    X-Empty:
    X-Padded:   a  b
    X-Latin: ü
    X-Request-ID: mine
    Keep-Alive: timeout=5
    Proxy: http://proxy.invalid
    X-Scheme: ftp
    X-Real-IP: 192.0.2.1
    X_Real_IP: 192.0.2.1
    X-Forwarded-For: 192.0.2.1
    X-Forwarded-Proto: ftp|X-Forwarded-Scheme: ftp|X-Forwarded-Port: 1|X-Forwarded-Host: forged
    X-Original-Forwarded-For: 192.0.2.2
    X-Forwarded-User: root|Forwarded: for=192.0.2.1
    X_Underscore: 1
    Content-Type: application/grpc-web+proto""".split("\n    "),
    "X-Long: " + "x" * 7000,
]
RESPONSE_FIELDS = """Content-Type: text/html
    Set-Cookie: a=1|Set-Cookie: b=2; Secure
    Location: http://pod.invalid/a
    ETag: "a"
    X-Empty:
    X-Latin: ü
    X_Underscore: 1
    Keep-Alive: timeout=5
    Server: pod
    X-Accel-Buffering: no
    WWW-Authenticate: Basic""".split("\n    ")

# The weight of each behaviour; see `Pod` in http_peers.py.
BEHAVIOURS = {"responds": 600, "slow": 30, "closes after": 40, "truncates": 30, "early": 30, "early, then deaf": 20}
BEHAVIOURS |= {"one closes": 40, "one resets": 30, "one breaks off": 20, "all close": 10, "stale": 40, "one hangs": 2}
BEHAVIOURS |= {"all hang": 1}

POST = "POST / HTTP/1.1|{head}"
CHUNKS = "2|hi|0||"
# Unusual messages. Where the proxies differ on purpose: the name in the manual, Skiff's status and that of nginx.
ODD_REQUESTS = [
    ("GET http://{host}/a?b HTTP/1.1|{head}|", None),
    ("|GET / HTTP/1.1|{head}|", None),
    ("GET / HTTP/1.1\n{head}A: 1\n\n", None),
    ("GET /%00 HTTP/1.1|{head}|", None),
    ("GET /a b HTTP/1.1|{head}|", None),
    ("GET /\x01 HTTP/1.1|{head}|", None),
    ("GET /../a HTTP/1.1|{head}|", None),
    ("GET / HTTP/1.1||", None),
    ("GET / HTTP/1.0||", None),
    ("GET / HTTP/1.1|Host: a b||", None),
    ("GET / HTTP/1.1|Host: unknown.test||", None),
    ("GET / HTTP/1.1|{head}Host: other.test||", None),
    ("GET / HTTP/1.1|{head}A : 1||", None),
    ("GET / HTTP/1.1|{head}A: 1| folded||", None),
    ("GET / HTTP/1.1|{head}A: \0||", None),
    ("GET / HTTP/1.1|{head}Connection: upgrade|Upgrade: websocket||", None),
    ("OPTIONS * HTTP/1.1|{head}|", None),
    ("TRACE / HTTP/1.1|{head}|", None),
    ("CONNECT / HTTP/1.1|{head}|", None),
    ("\x16\x03\x01\x02\0", None),
    (POST + "Content-Length: +2||hi", None),
    (POST + "Content-Length: 2|Content-Length: 1||hi", None),
    (POST + "Transfer-Encoding: gzip, chunked||" + CHUNKS, None),
    (POST + "Transfer-Encoding: chunked|Transfer-Encoding: chunked||" + CHUNKS, None),
    (POST + "Transfer-Encoding: chunked|Content-Length: 2||" + CHUNKS, None),
    (POST + "Content-Length: 2|Transfer-Encoding: chunked||" + CHUNKS, None),
    (POST + "Transfer-Encoding: chunked||x|hi|0||", None),
    (POST + "Transfer-Encoding: chunked||1|hi|0||", None),
    (POST + "Transfer-Encoding: chunked||2;a=b|hi|0|A: 1||", None),
    ("POST / HTTP/1.0|{head}Transfer-Encoding: chunked||" + CHUNKS, None),
    ("GET /a/../b HTTP/1.1|{head}|", ("Dot segments", 400, 200)),
    ("GET /100% HTTP/1.1|{head}|", ("Lenient requests", 200, 400)),
    ("get / HTTP/1.1|{head}|", ("Lenient requests", 200, 400)),
    (POST + "Content-Length: 2|Content-Length: 2||hi", ("Lenient requests", 200, 400)),
    ("GET  / HTTP/1.1|{head}|", ("Strict syntax", 400, 200)),
    ("GET / HTTP/1.1|{head}A(: 1||", ("Strict syntax", 400, 200)),
    (POST + "Transfer-Encoding: chunked||2\nhi\n0\n\n", ("Strict syntax", 400, 200)),
    ("GET /" + "a" * 9000 + " HTTP/1.1|{head}|", ("Header size", 200, 414)),
    ("GET / HTTP/1.1|{head}" + "A: 1|" * 100 + "|", ("Header size", 431, 200)),
]
OK = "HTTP/1.1 200 OK|"
ODD_RESPONSES = [
    ("HTTP/1.0 200 OK||hi", None),
    ("HTTP/1.1 200|Content-Length: 2||hi", None),
    ("HTTP/1.1 200 OK\nContent-Length: 2\n\nhi", None),
    (OK + "Content-Length: 2||hi and more", None),
    (OK + "Content-Length : 2||hi", None),
    (OK + "A: 1| folded|Content-Length: 2||hi", None),
    (OK + "Transfer-Encoding: chunked||2;a|hi|0|A: 1||", None),
    (OK + "A: " + "x" * 5000 + "|Content-Length: 2||hi", ("Header size", 200, 502)),
]


@dataclasses.dataclass
class Case:
    seed: int
    host: str
    # `http`, `https` or `h2`.
    transport: str
    method: str = "GET"
    target: str = "/"
    version: str = "1.1"
    fields: list = dataclasses.field(default_factory=list)
    body: bytes | None = dataclasses.field(default=None, repr=False)
    is_chunked: bool = False
    is_slow: bool = False
    odd_request: str | None = None
    behaviour: str = "responds"
    response: bytes = dataclasses.field(default=b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi", repr=False)
    expected: tuple | None = None

    def request(self, tag):
        """The head and the body. `tag` identifies the exchange to the backend."""
        head = f"Host: {self.host}|X-Exchange: {tag}|"
        if self.odd_request:
            return wire(self.odd_request.format(head=head, host=self.host)), b""

        head = f"{self.method} {self.target} HTTP/{self.version}|{head}" + "".join(f"{line}|" for line in self.fields)
        if self.body is None:
            return wire(f"{head}|"), b""
        if self.is_chunked:
            return wire(f"{head}Transfer-Encoding: chunked||"), chunked(self.body)
        return wire(f"{head}Content-Length: {len(self.body)}||"), self.body


def wire(text):
    return text.replace("|", "\r\n").encode("latin-1")


def pieces(data, count=3):
    size = len(data) // count + 1
    return [data[start : start + size] for start in range(0, len(data), size)]


def chunked(data):
    return b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in [*pieces(data), b""])


def generate(seed):
    rng = random.Random(seed)
    case = Case(seed, rng.choice(["plain.test", "plain.test", "PLAIN.test:80"]), rng.choice(["http", "http", "https"]))
    kind = rng.random()
    if kind < 0.08:
        case.odd_request, case.expected = rng.choice(ODD_REQUESTS)
    elif kind < 0.1:
        response, case.expected = rng.choice(ODD_RESPONSES)
        case.response = wire(response)
        case.behaviour = "closes after"
    else:
        case.behaviour = rng.choices(list(BEHAVIOURS), list(BEHAVIOURS.values()))[0]
        _add_request(case, rng)
        _add_response(case, rng)
    return case


def _add_request(case, rng):
    # Whether another method meets a stale connection, and so fails, depends on the proxy's pool.
    case.method = rng.choice(IDEMPOTENT if case.behaviour == "stale" else [*IDEMPOTENT, "GET", "POST", "POST", "PATCH"])
    case.target = rng.choice(TARGETS)
    case.fields = rng.sample(REQUEST_FIELDS, rng.randrange(4))
    case.is_slow = rng.random() < 0.05
    if "hang" in case.behaviour:
        case.host = "impatient.test"

    if rng.random() < (0.9 if case.method[0] == "P" else 0.15):
        sizes = [0, 1, 700, 20_000] + ([] if case.behaviour == "stale" else [100_000, 1 << 20, 6 << 20])
        case.body = rng.randbytes(rng.choices(sizes, [9, 9, 30, 9, 5, 2, 2][: len(sizes)])[0])
        # A proxy that streams meets the backend's fault before the size limit.
        is_ordered = case.behaviour == "responds" or (len(case.body) <= 1 << 20 and case.behaviour != "stale")
        case.is_chunked = is_ordered and rng.random() < 0.3

    style = rng.random()
    if style < 0.06 and case.target.isascii() and case.method != "HEAD" and case.behaviour != "truncates":
        case.transport = "h2"
        case.fields = [line for line in case.fields if line.isascii() and not line.startswith("Keep-Alive")]
    elif style < 0.1 and not case.is_chunked and case.behaviour != "truncates":
        case.version = "1.0"
    elif style < 0.2 and case.body:
        case.fields.append("Expect: 100-continue")
    elif style < 0.4:
        case.fields.append(rng.choice(["Connection: close", "Connection: keep-alive"]))


def _add_response(case, rng):
    is_early = case.behaviour.startswith("early")
    status = rng.choice([401, 413] if is_early else [200, 200, 200, 201, 204, 302, 304, 404, 500, 503])
    body = rng.randbytes(rng.choice([20, 1000] if is_early else [20, 20, 1000, 1000, 9000, 300_000]))
    fields = ["X-Backend: 1", *rng.sample(RESPONSE_FIELDS, rng.randrange(3))]
    framing = rng.choice(["length", "chunked", "close" if case.behaviour == "closes after" else "length"])

    if status in (204, 304):
        body = b""
    elif framing == "length":
        fields.append(f"Content-Length: {len(body)}")
    elif framing == "chunked":
        fields.append("Transfer-Encoding: chunked")
        body = chunked(body)
    if is_early:
        fields.append("Connection: close")

    if case.behaviour == "truncates":
        body = body[: len(body) // 2]
    case.response = wire(f"HTTP/1.1 {status} Reason|{'|'.join(fields)}||") + (b"" if case.method == "HEAD" else body)
