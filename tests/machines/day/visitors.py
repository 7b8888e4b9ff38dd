"""The kinds of visitors, and what each does in one visit."""

import asyncio
import hashlib
import html
import json
import random
import re
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from day.applications import BLOG, CONTACT, NOTES, NOTES_CHAT, NOTES_GATEWAY, NOTES_PORT, OFFICE, PASSWORD, SHOP
from day.browser import Body, Browser, attachment, form, together
from day.observations import Observations

UPLOADS = "uploads"
_PHONE_BYTES_PER_SECOND = 96 << 10


def upload_record(url: str, content: bytes) -> str:
    """An entry of the store UPLOADS."""
    return f"{url} {hashlib.sha256(content).hexdigest()}"


@dataclass
class Visitor:
    browser: Browser
    random: random.Random
    seen: Observations
    # The pages that a crawler has found, or an editor's proof of the login.
    links: tuple[str, ...] = (f"{BLOG}/",)
    nonce: str = ""

    def acknowledge(self, write: str, *stores: str) -> None:
        for store in stores:
            self.seen.acknowledged.setdefault(store, set()).add(write)

    def picture(self, kib: int) -> bytes:
        return self.random.randbytes(kib << 10)

    async def write_note(self, url: str) -> None:
        text = str(uuid.uuid4())
        await self.browser.fetch(url, form(text=text), containing=b"saved")
        self.acknowledge(text, "notes/rows", "notes/queue")

    async def write_message(self, url: str) -> None:
        text = str(uuid.uuid4())
        await self.browser.fetch(url, form(text=text), containing=b"saved")
        self.acknowledge(text, "contact/messages")

    async def in_tabs(self, write: Callable[[str], Awaitable[None]], url: str) -> None:
        """Submits four forms 20 ms apart, so that the proxy needs several connections to the pod."""

        async def submit(tab: int) -> None:
            await asyncio.sleep(0.02 * tab)
            await write(url)

        await together(map(submit, range(4)))


async def read_notes(visitor: Visitor) -> None:
    await visitor.browser.fetch(f"{NOTES}/", containing=b"<h1>Notes")
    await visitor.browser.fetch_all(f"{NOTES}/static/style.css", f"{NOTES}/static/chat.js")


async def write_notes(visitor: Visitor) -> None:
    await read_notes(visitor)
    await visitor.write_note(f"{NOTES}/notes")


async def share_a_photo(visitor: Visitor) -> None:
    photo = visitor.picture(192)
    url = NOTES + (await visitor.browser.fetch(f"{NOTES}/uploads", attachment("photo.jpg", photo))).decode()
    visitor.acknowledge(upload_record(url, photo), UPLOADS)
    await visitor.browser.fetch(url, containing=photo)


async def chat(visitor: Visitor) -> None:
    await visitor.browser.chat(NOTES_CHAT, "notes/web", str(uuid.uuid4()))


async def use_the_published_port(visitor: Visitor) -> None:
    """Like a script, it opens a connection for each request."""
    await visitor.browser.fetch(f"{NOTES_PORT}/", containing=b"<h1>Notes", reuse=False)


async def use_the_gateway(visitor: Visitor) -> None:
    await visitor.browser.fetch(f"{NOTES_GATEWAY}/", containing=b"<h1>Notes")


async def sign_notes(visitor: Visitor) -> None:
    await visitor.in_tabs(visitor.write_note, f"{OFFICE}/signed-notes")


async def send_messages(visitor: Visitor) -> None:
    await visitor.in_tabs(visitor.write_message, f"{CONTACT}/")


async def order_a_print(visitor: Visitor) -> None:
    await visitor.browser.fetch(f"{SHOP}/", containing=b" shop")

    picture = visitor.picture(visitor.random.randint(1, 64))
    path = (await visitor.browser.fetch(f"{SHOP}/", Body("image/jpeg", picture))).decode().strip()
    visitor.acknowledge(path.removeprefix("/uploads/"), "shop/orders")
    visitor.acknowledge(upload_record(SHOP + path, picture), UPLOADS)


async def read_the_blog(visitor: Visitor) -> None:
    page = await visitor.browser.fetch(f"{BLOG}/?p=1", containing=b"Hello world!")
    assets = re.findall(rf"""{BLOG}/[^"']+\.(?:css|js|woff2)\b""", page.decode())
    await visitor.browser.fetch_all(*sorted(set(assets))[:6])


async def comment(visitor: Visitor) -> None:
    await read_the_blog(visitor)

    text = str(uuid.uuid4())
    fields = form(comment=text, author="Reader", email=f"{text}@example.test", comment_post_ID="1")
    await visitor.browser.fetch(f"{BLOG}/wp-comments-post.php", fields, status=302)
    visitor.acknowledge(text, "blog/comments")


async def add_media(visitor: Visitor) -> None:
    if not visitor.nonce:
        await visitor.browser.fetch(f"{BLOG}/wp-login.php", form(log="editor", pwd=PASSWORD), status=302)
        visitor.nonce = (await visitor.browser.fetch(f"{BLOG}/wp-admin/admin-ajax.php?action=rest-nonce")).decode()

    text = visitor.picture(16).hex().encode()
    library = f"{BLOG}/?rest_route=/wp/v2/media&_wpnonce={visitor.nonce}"
    created = await visitor.browser.fetch(library, attachment(f"{uuid.uuid4()}.txt", text), status=201)
    visitor.acknowledge(upload_record(json.loads(created)["source_url"], text), UPLOADS)


async def crawl(visitor: Visitor) -> None:
    """It follows the blog's links, each on a new connection, and also requests pages that never existed."""
    page = await visitor.browser.fetch(visitor.random.choice(visitor.links), reuse=False)
    found = re.findall(rf'<a [^>]*href="({BLOG}/\?(?:p|page_id|cat|author)=\d+)"', html.unescape(page.decode()))
    visitor.links = tuple(sorted({*visitor.links, *found}))

    for site in (SHOP, NOTES):
        await visitor.browser.fetch(f"{site}/{visitor.random.randrange(10**6)}", status=404, reuse=False)


@dataclass(frozen=True)
class Kind:
    """Visitors of a kind are spread over the servers, and every second one has HTTP/2."""

    name: str
    visit: Callable[[Visitor], Awaitable[None]]
    count: int
    pause_seconds: tuple[float, float]
    bytes_per_second: int = 0


REGULARS = (
    # The longest pauses outlast the proxy's idle timeout.
    Kind("reader of notes", read_notes, 12, (1, 25)),
    Kind("writer of notes", write_notes, 6, (1, 8)),
    Kind("slow phone", share_a_photo, 3, (2, 10), _PHONE_BYTES_PER_SECOND),
    Kind("chatter", chat, 6, (1, 6)),
    Kind("client of the published port", use_the_published_port, 3, (0.2, 0.5)),
    Kind("client of the Gateway", use_the_gateway, 3, (0.5, 1.5)),
    # Node.js announces a keep-alive timeout of 5 s, and closes the connection after 6 s.
    Kind("form after Node's idle time", sign_notes, 2, (5.7, 6)),
    # gunicorn checks its timeout of 2 s once a second.
    Kind("form after gunicorn's idle time", send_messages, 3, (1.9, 3.1)),
    Kind("customer", order_a_print, 6, (1, 8)),
    Kind("reader of the blog", read_the_blog, 4, (5, 25)),
    # WordPress accepts one comment from an address in 15 s.
    Kind("commenter", comment, 2, (17, 30)),
    Kind("editor", add_media, 1, (10, 30)),
    Kind("crawler", crawl, 1, (1, 4)),
)
