"""`quorate demo` as a first visitor uses it: cut a region, look, heal; then a node, by keyboard."""

import contextlib
import os
import re
import subprocess

from harness import browser, eventually, expect, no_sideways_scrolling, shot, sized

FRANKFURT, VIRGINIA, TOKYO = range(3)


@contextlib.contextmanager
def demo():
    command = [os.environ["BINARY"], "demo", "--no-browser", "--http-port", "0", "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            urls = (re.search(r"http://\S+", line) for line in process.stdout)
            yield process, next(url for url in urls if url).group()
        finally:
            process.kill()


def cells(page, space):
    return page.locator(".row", has=page.locator(".lab", has_text=space)).locator(".client")


def counted(page, name):
    value = page.locator(".count div", has=page.get_by_text(name, exact=True)).locator("span")
    return int(value.inner_text().replace(",", ""))


def values(page, space):
    """The sample keys in each region, all read at one moment."""
    return cells(page, space).locator(".keys").all_inner_texts()


def added(page, region):
    """What a region has added to the eventual counter that the other side lacks."""
    found = re.search(r"\+ (\d+)", values(page, "Eventual")[region])
    return int(found.group(1)) if found else 0


def are_equal(page, space):
    texts = values(page, space)
    return len(texts) == 3 and len(set(texts)) == 1 and not re.search(r"\+|no answer", texts[0])


def cut_and_heal(page):
    suggested = page.locator(".btn.main")
    expect(suggested).to_have_text("Cut off Tokyo")
    eventually("equal values", lambda: are_equal(page, "Strong") and are_equal(page, "Eventual"))
    shot(page, "demo-well")

    suggested.click()
    expect(page.locator("#headline")).to_have_text("Tokyo was cut off")
    expect(page.locator(".rift.on")).to_have_count(1)
    expect(cells(page, "Strong").nth(TOKYO)).to_contain_text(re.compile("refused.*no majority.*no answer"))
    expect(cells(page, "Strong").nth(FRANKFURT)).to_contain_text("to write")
    before = [added(page, region) for region in (FRANKFURT, TOKYO)]
    eventually("both sides go on", lambda: added(page, FRANKFURT) > before[0] and added(page, TOKYO) > before[1])
    assert counted(page, "Refused") > 0 and counted(page, "Merged") == 0
    shot(page, "demo-cut")
    no_sideways_scrolling(page)
    with sized(page, 390):
        shot(page, "demo-cut-phone")

    apart = added(page, FRANKFURT) + added(page, TOKYO)
    expect(suggested).to_have_text("Heal everything")
    suggested.click()
    eventually("equal again", lambda: are_equal(page, "Strong") and are_equal(page, "Eventual"))
    expect(page.locator("#headline")).to_have_text("Together again")
    # One write of each region may have been made before the cut, and been on its way.
    assert counted(page, "Merged") >= max(1, apart - 3) and counted(page, "Lost") == 0
    expect(suggested).to_have_text("Kill the leader")


def tune(page):
    def choose(group, name):
        button = page.get_by_role("group", name=group).get_by_role("button", name=name, exact=True)
        button.click()
        expect(button).to_have_attribute("aria-pressed", "true")

    def reads_ms():
        """By region, how long a read takes in simulated time."""
        units = {"µs": 0.001, "ms": 1, "s": 1000}
        texts = cells(page, "Strong").locator(".read b").all_inner_texts()
        found = [re.fullmatch(r"([\d.]+)\s(µs|ms|s)", text) for text in texts]
        return [float(it[1]) * units[it[2]] if it else float("inf") for it in found]

    def is_fastest_in_tokyo():
        times = reads_ms()
        return len(times) == 3 and times[TOKYO] < min(times[FRANKFURT], times[VIRGINIA])

    choose("Leader", "Tokyo")
    eventually("the fastest reads in Tokyo", is_fastest_in_tokyo)
    choose("Local reads", "on")
    eventually("fast reads everywhere", lambda: [time < 10 for time in reads_ms()] == [True] * 3)
    shot(page, "demo-tuned")
    assert counted(page, "Lost") == 0
    choose("Local reads", "off")
    choose("Leader", "any")


def cut_a_link(page):
    link = page.get_by_role("button", name="Frankfurt – Virginia")
    link.click()
    expect(link).to_have_text("cut")
    expect(page.locator(".rift.on")).to_have_count(0)
    link.click()
    expect(link).to_have_text("88 ms")


def kill_by_keyboard(page):
    node = page.locator(".station", has_text="fra-1")
    node.press("Enter")
    expect(page.get_by_role("menuitem", name="Freeze it")).to_be_focused()
    page.keyboard.press("Escape")
    expect(node).to_be_focused()
    page.keyboard.press("Enter")
    page.keyboard.press("ArrowDown")
    expect(page.get_by_role("menuitem", name="Kill it")).to_be_focused()
    shot(page, "demo-menu")
    page.keyboard.press("Enter")
    expect(node).to_contain_text("killed")
    expect(node).to_be_focused()


def look_from_a_node(page):
    page.get_by_role("link", name="Cluster").click()
    expect(page.locator("#outage")).to_contain_text("fra-1 does not answer")
    page.get_by_label("Seen from").select_option("iad-1")
    expect(page.locator("#outage")).to_be_hidden()
    expect(page.locator("#headline")).to_contain_text("fra-1")
    shot(page, "demo-cluster")


with demo() as (process, url), browser() as it:
    page = it.open(url)
    cut_and_heal(page)
    tune(page)
    cut_a_link(page)
    kill_by_keyboard(page)
    look_from_a_node(page)
    process.terminate()
    expect(page.locator("#outage")).to_contain_text("The demo has ended")
