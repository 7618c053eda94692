"""Pages in headless Chromium, and the processes behind them.

Every page is watched: an error in a script, a dialog, a breach of the content security policy or a
request to another origin fails the test. With QUORATE_SHOTS=DIR, `shot` leaves pictures there.
"""

import contextlib
import os
import shutil
import socket
import sys
import time
from urllib.parse import urlsplit

from playwright.sync_api import expect, sync_playwright

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
if not CHROMIUM:
    sys.exit("this test needs Chromium (apt-get install chromium)")

# How long anything may take that must happen: far beyond what it needs on a busy machine.
PATIENCE_S = 60

expect.set_options(timeout=PATIENCE_S * 1000)


class Browser:
    def __init__(self, chromium):
        self.chromium = chromium
        self.faults = []

    def open(self, url, width=1600, dark=False, prepare=lambda page: None):
        """A page with cookies of its own; `prepare` gets it before it is loaded."""
        context = self.chromium.new_context(
            viewport={"width": width, "height": 1000},
            color_scheme="dark" if dark else "light",
            ignore_https_errors=True,
        )
        context.set_default_timeout(PATIENCE_S * 1000)
        page = context.new_page()

        def on_console(message):
            # A refused request is logged too, and is part of what is tested.
            if message.type == "error" and not message.text.startswith("Failed to load resource"):
                self.faults.append(f"console: {message.text}")

        def on_request(request):
            if not request.url.startswith("data:") and urlsplit(request.url).netloc != urlsplit(url).netloc:
                self.faults.append(f"request to {request.url}")

        def on_dialog(dialog):
            self.faults.append(f"dialog: {dialog.message}")
            dialog.dismiss()

        page.on("console", on_console)
        page.on("request", on_request)
        page.on("dialog", on_dialog)
        page.on("pageerror", lambda error: self.faults.append(f"script: {error.stack}"))
        prepare(page)
        page.goto(url)
        return page


@contextlib.contextmanager
def browser():
    with sync_playwright() as playwright:
        it = Browser(playwright.chromium.launch(executable_path=CHROMIUM))
        try:
            yield it
        finally:
            it.chromium.close()
            assert not it.faults, "\n".join(it.faults)


@contextlib.contextmanager
def sized(page, width):
    before = page.viewport_size
    page.set_viewport_size({"width": width, "height": before["height"]})
    page.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")
    yield
    page.set_viewport_size(before)


def no_sideways_scrolling(page, widths=(320, 900, 1200)):
    for width in widths:
        with sized(page, width):
            needed = page.evaluate("document.documentElement.scrollWidth")
            assert needed <= width, f"the page needs {needed} px of {width}"


def shot(page, name):
    if directory := os.environ.get("QUORATE_SHOTS"):
        page.screenshot(path=f"{directory}/{name}.png", full_page=True, animations="disabled")


def eventually(what, done):
    deadline = time.monotonic() + PATIENCE_S
    while not (value := done()):
        assert time.monotonic() < deadline, f"gave up waiting: {what}"
        time.sleep(0.05)
    return value


def free_ports(count):
    """Ports of this machine that nothing listened on a moment ago."""
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [it.getsockname()[1] for it in sockets]
