"""The page of real nodes, in a browser."""

import re
import subprocess
import sys
from pathlib import Path

from harness import browser, eventually, expect, no_sideways_scrolling, shot
from nodes import nodes

MARKUP = "<img src=x onerror=alert(1)>"


def cluster(chromium, machines):
    """Three nodes, one of which is killed and comes back. Its name is markup."""
    first = machines.start("--name", "ann")
    second, third = machines.join("--name", "bob"), machines.join("--name", MARKUP)
    eventually("the cluster is healthy", lambda: first.run("status").returncode == 0)
    refused = first.run("space", "create", MARKUP, "--prefix", "x:")
    assert "a space's name must be" in refused.stderr, refused

    answers = []
    page = chromium.open(second.url, prepare=lambda page: page.on("requestfinished", answers.append))
    headline, facts = page.locator("#headline"), page.locator(".facts dd")
    expect(headline).to_have_text("All is well")
    expect(facts).to_have_text(["All are served.", "Nothing is lost. Any one node may fail.", "Nothing to do."])
    expect(page.locator(".head h3")).to_have_text(["ann", "bob", MARKUP])
    expect(page.locator(".link")).to_have_text([re.compile(r"\d m?s")] * 3)

    expect(page.locator(".locality:visible h2")).to_have_text(["Fault tolerance"])

    # Writes at another node show in its column, and in the graph.
    def shows_writes():
        assert set(first.call(*[f"SET secret-key-{n} secret-value" for n in range(20)])) == {"+OK"}
        return re.search(r"\d ?m?s", page.locator(".cell .big").first.text_content())

    eventually("the time of a write is shown", shows_writes)
    expect(page.locator(".cell .big").nth(2)).to_have_text("serves")
    graph = page.get_by_role("slider", name="Requests")
    graph.press("ArrowLeft")
    expect(page.get_by_role("slider", name="Latency")).to_have_attribute("aria-valuenow", "-5")
    graph.blur()
    shot(page, "well")

    third.kill()
    expect(headline).to_have_text(f"{MARKUP} stopped answering")
    expect(page).to_have_title(f"▲ {MARKUP} stopped answering · Quorate")
    expect(facts.nth(2)).to_contain_text(f"quorate node drain '{MARKUP}' --wait")
    expect(page.locator(".rift.on")).to_have_count(1)
    expect(page.locator(".events")).to_contain_text(f"lost touch with {MARKUP}")
    no_sideways_scrolling(page)
    shot(page, "dead")

    first.kill()
    expect(headline).to_have_text("bob lost the majority")
    assert second.call("SET secret-key-1 secret-value")[0].startswith(("-NOQUORUM", "-UNKNOWN"))
    expect(facts.first).to_have_text("Refused here: default.")
    expect(page.locator(".cell .big")).to_have_text(["not seen", "refuses", "not seen"])
    second.call(*["GET secret-key-1"] * 30)
    expect(page.locator("path.ref")).to_have_attribute("d", re.compile("^M"))
    no_sideways_scrolling(page)

    first.start()
    third.start()
    expect(headline).to_have_text("All is well")
    assert page.locator("img").count() == 0
    bodies = [request.response().text() for request in list(answers)]
    assert any("stopped answering" in body for body in bodies)
    assert not any("secret" in text for text in [*bodies, page.content()])

    second.kill()
    expect(page.get_by_role("alert")).to_contain_text("This node does not answer")
    second.start()
    expect(page.get_by_role("alert")).to_be_hidden()


def regions(chromium, machines):
    """Three voters in one region, a reader in another, and a region with neither."""
    first = machines.start("--name", "eu1", "--region", "eu")
    *_, us, ap = [machines.join("--name", name, "--region", name[:2]) for name in ["eu2", "eu3", "us1", "ap1"]]
    alter = "space alter default --leaders eu --voters eu --readers us".split()
    eventually("the space is altered", lambda: first.run(*alter).returncode == 0)
    page = chromium.open(us.url)
    expect(page.get_by_label("Placement")).to_contain_text("Voters: eu 48 (wanted: eu)Readers: us 16 (wanted: us)")
    expect(page.locator(".facts")).to_contain_text("Losing region eu would stop space default and the cluster map")
    expect(page.locator("#headline")).to_have_text("All is well")

    def shows_reads():
        for node in [us, ap]:
            node.call("QUORATE STALE 2s", *["EXISTS key"] * 50)
        text = page.get_by_label("Bounded reads").text_content()
        return re.search(r"--readers '?us,ap.*default in us [1-9]\d*% local", text)

    eventually("bounded reads are shown with advice", shows_reads)
    shot(page, "regions")
    print(first.run("status").stdout)
    no_sideways_scrolling(page)


def login(chromium, machines):
    """A node that stands alone, with users, TLS, and a space whose name is markup."""
    directory = Path(machines.directory)
    certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    certificate += " -addext basicConstraints=CA:FALSE -keyout node.key -out node.pem"
    subprocess.run(certificate.split(), cwd=directory, check=True, capture_output=True)
    (directory / "node.toml").write_text(f'[[space]]\nname = "{MARKUP}"\nprefix = "x:"\n')
    node = machines.start(
        *("--config", f"{directory}/node.toml"),
        *("--tls-cert", f"{directory}/node.pem", "--tls-key", f"{directory}/node.key"),
    )
    users = ["ACL SETUSER ann on >sesame +quorate|status", "ACL SETUSER default resetpass >root"]
    assert node.call(*users) == ["+OK", "+OK"]

    page = chromium.open(node.url.replace("http:", "https:"), width=320, dark=True)

    def log_in(password):
        expect(page.get_by_label("User")).to_be_focused()
        page.keyboard.type("ann")
        page.keyboard.press("Tab")
        page.keyboard.type(f"{password}\n")

    log_in("wrong")
    expect(page.get_by_role("alert")).to_contain_text("Wrong user or password")
    no_sideways_scrolling(page)
    shot(page, "login")
    page.keyboard.type("sesame\n")
    expect(page.locator("#headline")).to_have_text("All is well")
    expect(page.locator(".facts dd").nth(1)).to_have_text("Nothing is lost. This node has the only replica.")
    expect(page.locator(".lab b")).to_have_text(["default", MARKUP, "Nodes"])
    expect(page.locator(".cell .big")).to_have_text(["serves"] * 2)
    assert page.locator("img").count() == 0
    no_sideways_scrolling(page)
    shot(page, "alone")

    (cookie,) = page.context.cookies()
    assert (cookie["httpOnly"], cookie["secure"], cookie["sameSite"]) == (True, True, "Strict"), cookie
    assert page.evaluate("document.cookie") == ""
    page.reload()
    page.get_by_role("button", name="Log out ann").click()
    expect(page.get_by_label("User")).to_be_visible()
    assert page.context.cookies() == []

    log_in("sesame")
    expect(page.locator("#headline")).to_be_visible()
    assert node.call("AUTH root", "ACL DELUSER ann") == ["+OK", ":1"]
    expect(page.get_by_label("User")).to_be_visible()
    expect(page.locator("#headline")).to_have_count(0)


if __name__ == "__main__":
    with nodes() as machines, browser() as chromium:
        {"cluster": cluster, "login": login, "regions": regions}[sys.argv[1]](chromium, machines)
