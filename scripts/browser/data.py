"""Edits the data of a running cluster on its page in a headless Chromium, and follows changes of others.

Arguments: the program `chinwag`, Chromium, and optionally a directory for screenshots.
"""

import json
import os
import re
import shutil
import sys

from chromium import Chromium, marks_as_old, says
from servers import FULL_TOKEN, LIMITED_TOKEN, ROOT, Servers, hung, until

sys.path.insert(0, os.path.join(ROOT, "clients", "python"))
from chinwag import Client

FORM = "document.getElementById('edit').elements"


def row(key):
    return f"[data-key={json.dumps(key)}]"


def is_disabled(where):
    return f"document.querySelector({json.dumps(where)}).matches(':disabled, [aria-disabled=true]')"


def save(page, key, text):
    page.fill("#edit [name=key]", key)
    page.fill("#edit [name=text]", text)
    page.click("#save")
    page.wait(says("#done", f"Saved “{key}”"))


def choose(page, key, words):
    """Clicks on a key as soon as its row has these words."""
    page.wait(says(row(key), words))
    page.click(f"{row(key)} button")
    page.wait(f"{FORM}.key.value === {json.dumps(key)}")


def answer(page, question, button):
    page.wait("document.getElementById('confirm').open && " + says("#question", question))
    page.click(button)
    # The dialog reports its end in a later task, and until then the form ignores clicks.
    if button == "#no":
        page.wait("!" + is_disabled("#delete"))


def text(page, where):
    return page.evaluate(f"document.querySelector({json.dumps(where)}).innerText")


def texts(page, where):
    return page.evaluate(f"[...document.querySelectorAll({json.dumps(where)})].map((one) => one.innerText)")


def in_form(page):
    """The text and the time to live in the form."""
    return page.evaluate(f"[{FORM}.text.value, {FORM}.ttl.value]")


def press_button(page, where):
    """Activates a button with the keyboard."""
    page.wait("!" + is_disabled(where))
    page.evaluate(f"document.querySelector({json.dumps(where)}).focus()")
    page.press(" ")


def has_focus(page, where):
    return page.evaluate(f"document.activeElement.matches({json.dumps(where)})")


def put_concurrently(other, key, text, ttl_ms=None):
    """Writes a text that replaces no other, as on the far side of a partition."""
    write = {"write": {"key": key, "value": {"text": text}, "ttl_ms": ttl_ms}}
    other.update({"with_context": {"context": "0", "changes": [write]}})


def deadline(other, key):
    return other.query({"parts": {"prefix": key}})["parts"]["parts"][0]["expires_ms"]


def lose_next_reply(page):
    """Lets the next update reach the server, and then fails as if the connection had broken."""
    page.evaluate("""{ const original = fetch;
        window.fetch = async (url, options) => {
          const response = await original(url, options);
          if (url !== 'v1/update') return response;
          window.fetch = original;
          throw new TypeError('Failed to fetch');
        }; }""")


def stored(other, key):
    """The values of a key, and its version, which each write changes."""
    item = other.read([key])[key]
    return item.values, item.version


def edits_and_follows(page, other, pictures):
    page.wait(says("#about", "No keys here"))
    for key, value in [("doors/front", "open"), ("doors/garage", "shut"), ("lamps/hall", "on <b>")]:
        save(page, key, value)
    other.put("logo", b"\x89PNG\r\n\x1a\n")
    other.put("notes", "Water the plants on Monday and on Thursday. " * 46)
    other.put("presence/ann", "in the kitchen", ttl=3600)
    other.batch({"insert": {"key": "shopping", "element": element}} for element in ("bread", "milk"))
    page.wait(says(row("lamps/hall"), "on <b>"))
    # Every replica receives the updates that the page has shown.
    page.wait("document.querySelectorAll('#replicas .stable').length === 3")

    # Values show their kind, and a long one takes a few lines.
    for key, kind in [("logo", "8 bytes"), ("notes", "2,024 characters"), ("presence/ann", "time to live 3600 s"),
                      ("shopping", "set of 2")]:
        page.wait(says(f"{row(key)} .kind", kind))
    assert page.evaluate(f"document.querySelector('{row('notes')}').offsetHeight") < 100

    # The change of another client appears without a reload, and is marked. The focus and the selection stay.
    page.wait("document.querySelectorAll('#entries .mark').length === 0")
    page.evaluate(f"""document.querySelector('{row("doors/front")} button').focus();
        getSelection().selectAllChildren(document.querySelector('{row("lamps/hall")} .content'))""")
    other.put("doors/front", "ajar")
    other.update({"add": {"key": "visits", "amount": 42}})
    page.wait(says(row("doors/front"), "ajar"))
    page.wait(f"document.querySelector('{row('doors/front')} .mark')")
    page.wait(says(row("visits"), "42"))
    kept = page.evaluate("[document.activeElement.textContent, String(getSelection())]")
    assert kept == ["doors/front", "on <b>"], kept

    # A click on a key fills the form.
    choose(page, "doors/garage", "shut")
    assert page.evaluate(f"{FORM}.text.value") == "shut"
    for name, width, dark in [("", 1280, False), ("-phone", 390, False)]:
        page.look(width, 600, dark)
        widest = page.evaluate("document.scrollingElement.scrollWidth")
        assert widest <= width, f"data{name}: {widest} pixels wide"
        assert text(page, f"{row('logo')} .value") == "89 50 4e 47 0d 0a 1a 0a\n8 bytes"
        if pictures:
            page.picture(os.path.join(pictures, f"data{name}.png"))


def asks_before_it_destroys(page, url):
    page.click("#delete")
    answer(page, "Delete “doors/garage”?", "#no")

    # A counter cannot be saved as a text by accident, whether its key was chosen or typed.
    choose(page, "visits", "42")
    assert page.evaluate(is_disabled("#save"))
    save(page, "lamps/porch", "off")
    page.fill("#edit [name=key]", "visits")
    page.click("#save")
    answer(page, "has a value already (counter)", "#no")
    save(page, "lamps/yard", "off")
    assert [Client(url).get(key) for key in ("visits", "doors/garage")] == [42, "shut"]

    choose(page, "doors/garage", "shut")
    page.click("#delete")
    answer(page, "Delete “doors/garage”?", "#yes")
    page.wait(f"!document.querySelector('{row('doors/garage')}')")


def keeps_the_work_of_others(page, other):
    choose(page, "doors/front", "ajar")
    other.put("doors/front", "locked")
    page.wait(says("#outdated", "has changed since you opened it"))
    save(page, "doors/front", "wide open")
    page.wait(says("#done", "Another client has changed it"))
    until(lambda: sorted(other.lookup("doors/front").values) == ["locked", "wide open"])
    save(page, "doors/front", "shut")
    until(lambda: other.lookup("doors/front").values == ["shut"])

    # Line ends and the time to live survive an edit.
    other.put("letter", "one\r\ntwo\nthree\r\n", ttl=3600)
    choose(page, "letter", "one")
    save(page, "letter", "one\ntwo\nthree\nfour\n")
    until(lambda: "four" in other.get("letter"))
    letter = other.read(["letter"])["letter"]
    assert (letter.values, letter.ttl) == (["one\r\ntwo\nthree\r\nfour\r\n"], 3600), letter

    page.fill("#find [name=prefix]", "lamps/h")
    page.wait("document.querySelectorAll('#entries tr').length === 1")


def says_whether_more_keys_follow(page, other):
    other.batch({"put": {"key": f"many/{number:03}", "value": "x"}} for number in range(101))
    page.fill("#find [name=prefix]", "many/")
    page.wait(says("#about", "100 keys on this page. More follow."))
    page.click("#next")
    page.wait(says("#about", "1 key on this page."))
    assert page.evaluate(is_disabled("#next"))
    page.click("#previous")
    page.wait(says("#about", "100 keys on this page. More follow."))

    page.click("#last")
    page.wait(f"document.querySelector('{row('many/100')}')")
    assert texts(page, "#entries button") == [f"many/{number:03}" for number in range(1, 101)]
    page.click("#previous")
    page.wait(says("#about", "1 key on this page. More follow."))
    assert page.evaluate(is_disabled("#previous"))
    other.delete_prefix("many/")
    page.fill("#find [name=prefix]", "")


def promises_no_keys_after_a_large_last_value(page, other):
    other.put("full/1", "x" * 40_000)
    page.fill("#find [name=prefix]", "full/")
    page.wait(says(row("full/1"), "40,000 characters"))
    page.wait("document.getElementById('about').innerText === '1 key on this page.'")
    assert page.evaluate(is_disabled("#next"))

    other.put("full/2", "x")
    page.wait(says("#about", "1 key on this page. More follow."))
    other.delete_prefix("full/")
    page.fill("#find [name=prefix]", "")


def keeps_the_place_and_the_focus(page, other):
    other.batch({"put": {"key": f"far/{number:03}", "value": "x"}} for number in range(101))
    page.fill("#find [name=prefix]", "far/")
    page.wait(says("#about", "100 keys"))

    def is_in_view(where):
        box = page.evaluate(f"document.querySelector({json.dumps(where)}).getBoundingClientRect().toJSON()")
        return 0 <= box["top"] and box["bottom"] <= page.evaluate("innerHeight")

    page.look(1280, 600)
    page.evaluate(f"document.querySelector('{row('far/080')}').scrollIntoView({{ block: 'center' }})")
    choose(page, "far/080", "x")
    assert is_in_view(row("far/080")) and is_in_view("#save")

    press_button(page, "#save")
    page.wait(says("#done", "Saved “far/080”"))
    assert has_focus(page, "#save")

    # A phone has room only for the table or for the form.
    page.look(390, 600)
    choose(page, "far/040", "x")
    assert is_in_view("#save")
    page.click("#back")
    assert is_in_view(row("far/040"))
    page.look(1280, 600)

    press_button(page, "#next")
    page.wait(says("#about", "1 key on this page."))
    assert has_focus(page, "#next")
    other.delete_prefix("far/")
    page.fill("#find [name=prefix]", "")


def saves_once(page, other):
    page.fill("#edit [name=key]", "once")
    page.fill("#edit [name=text]", "first")
    page.evaluate("for (const _ of [1, 2]) document.getElementById('save').click()")
    page.wait(says("#done", "Saved “once”"))
    saved = stored(other, "once")
    assert saved[0] == ["first"], saved

    save(page, "once", "first")
    again = stored(other, "once")
    assert again[0] == ["first"] and again[1] != saved[1], again
    assert text(page, "#done") == "Saved “once”."

    page.fill("#edit [name=text]", "second")
    assert text(page, "#done") == ""
    save(page, "once", "second")


def renews_a_time_to_live(page, other):
    page.fill("#edit [name=ttl]", "3600")
    save(page, "lease", "mine")
    first = int(deadline(other, "lease"))

    save(page, "lease", "mine")
    assert int(deadline(other, "lease")) > first

    # A renewal by another client does not count as a change, but the countdown follows it.
    other.put("lease", "mine", ttl=3600)
    renewed = deadline(other, "lease")
    page.wait(f"document.querySelector('#stored [data-expires-ms]').dataset.expiresMs === '{renewed}'")
    page.fill("#edit [name=ttl]", "")
    save(page, "lease", "mine")


def shows_when_each_part_expires(page, other):
    # The countdown goes by the server's clock.
    page.evaluate("{ const now = Date.now; Date.now = () => now() + 86_400_000; }")
    other.update({"add": {"key": "rate", "amount": 2}})
    other.update({"add": {"key": "rate", "amount": 5, "ttl_ms": 3_000_000}})
    other.put("rate/longer", "another key")
    page.wait(says(row("rate"), "7"))
    choose(page, "rate", "counter, with expiring parts")

    page.wait(says("#stored", "expires in"))
    lasting, expiring = texts(page, "#stored .part")
    assert lasting == "2\nnever expires", lasting
    assert re.fullmatch(r"5\ntime to live 3000 s, expires in (4\d|50) min \d+ s", expiring), expiring
    page.wait("!" + says("#stored", expiring))
    assert not page.evaluate(f"{FORM}.ttl.checkVisibility()")

    other.update({"insert": {"key": "tags", "element": "brief", "ttl_ms": 7_000_000}})
    choose(page, "tags", "set of 1, with expiring parts")
    page.wait(says("#stored .part", '"brief"\ntime to live 7000 s, expires in 1 h'))


def shows_each_concurrent_text(page, other, pictures):
    versions = ["one\ntwo\nthree\nleft", "one\ntwo\nthree\nright"]
    put_concurrently(other, "both", versions[0], ttl_ms=3_000_000)
    put_concurrently(other, "both", versions[1])
    page.wait(f"document.querySelectorAll('{row('both')} .value').length === 2")
    kinds = texts(page, f"{row('both')} .kind")
    assert kinds == ["text, 4 lines, time to live 3000 s", "text, 4 lines"], kinds

    choose(page, "both", "one")
    assert texts(page, "#stored .content") == versions
    assert in_form(page) == [versions[1], ""]
    page.wait(says("#stored .text:first-child", "time to live 3000 s, expires in"))
    if pictures:
        page.look(1280, 800)
        page.picture(os.path.join(pictures, "data-concurrent.png"))
        page.look(1280, 600)

    page.click("#stored [name=edit]")
    until(lambda: in_form(page) == [versions[0], "3000"])
    page.fill("#edit [name=ttl]", "")
    save(page, "both", "merged")
    assert stored(other, "both")[0] == ["merged"]

    # The values of a key that was only typed are in the question.
    for version in versions:
        put_concurrently(other, "typed", version)
    page.fill("#edit [name=key]", "typed")
    page.click("#save")
    page.wait("document.getElementById('confirm').open")
    assert texts(page, "#confirm .content") == versions
    answer(page, "Replace it?", "#no")


def shows_concurrent_texts_that_exceed_an_answer(page, other):
    versions = [letter * 900_000 for letter in "abcde"]
    for version in versions:
        put_concurrently(other, "huge", version)

    # Hidden texts need no layout, which would take seconds.
    page.evaluate("document.querySelector('aside').style.display = 'none'")
    choose(page, "huge", "too large")
    page.wait("document.querySelectorAll('#stored .content').length === 5")
    assert texts(page, "#stored .content") == versions
    other.delete("huge")
    choose(page, "both", "merged")
    page.evaluate("document.querySelector('aside').style.display = ''")


def keeps_a_draft(page):
    def asks_before_it_closes():
        return page.evaluate("!dispatchEvent(new Event('beforeunload', { cancelable: true }))")

    choose(page, "lamps/porch", "off")
    assert not asks_before_it_closes()
    page.fill("#edit [name=text]", "a draft")
    page.click(f"{row('lamps/hall')} button")
    answer(page, "not saved", "#no")
    assert in_form(page) == ["a draft", ""]
    assert asks_before_it_closes()

    page.click(f"{row('lamps/hall')} button")
    answer(page, "not saved", "#yes")
    until(lambda: in_form(page) == ["on <b>", ""])


def retries_without_a_second_effect(page, other):
    def save_in_doubt(value):
        lose_next_reply(page)
        page.fill("#edit [name=text]", value)
        page.click("#save")
        page.wait(says("#done", "may have been saved"))

    other.put("doubt", "old")
    choose(page, "doubt", "old")
    save_in_doubt("new")
    other.put("doubt", "newer")
    newer = stored(other, "doubt")
    save(page, "doubt", "new")
    assert stored(other, "doubt") == newer
    assert in_form(page) == ["newer", ""]
    assert "Another client has changed it since" in text(page, "#done")

    # A correction replaces the text whose reply was lost.
    save_in_doubt("nwe")
    save(page, "doubt", "corrected")
    assert stored(other, "doubt")[0] == ["corrected"]

    lose_next_reply(page)
    page.click("#delete")
    answer(page, "Delete “doubt”?", "#yes")
    page.wait(says("#done", "may have been deleted"))
    other.put("doubt", "back")
    page.click("#delete")
    page.wait(says("#done", "Deleted “doubt”. Another client"))
    assert stored(other, "doubt")[0] == ["back"]


def has_nothing_to_delete(page):
    page.fill("#edit [name=key]", "never")
    page.click("#delete")
    page.wait(says("#done", "nothing to delete"))


def shows_that_a_value_is_cut(page, other):
    plain = {"cut/lines": "a\nb\nc\nd\ne", "cut/long": "x" + "🍏" * 500, "cut/whole": "a\nb\nc"}
    for key, value in plain.items():
        other.put(key, value)
    sets = {"cut/set1": ["a\nb", "c"], "cut/set2": ["a", "b\nc"]}
    other.batch({"insert": {"key": key, "element": element}} for key in sets for element in sets[key])
    page.wait(says(row("cut/set2"), "set of 2"))

    shown = [text(page, f"{row(key)} .content") for key in [*plain, *sets]]
    cut = ["a\nb\nc … more", "x" + "🍏" * 99 + " … more"]
    assert shown == [*cut, "a\nb\nc", '"a\\nb"\n"c"', '"a"\n"b\\nc"'], shown


def pages_through_a_large_set(page, other):
    for first in range(0, 300, 50):
        elements = (f"{number:03}" + "x" * 16_000 for number in range(first, first + 50))
        other.batch({"insert": {"key": "large", "element": element}} for element in elements)

    choose(page, "large", "too large for the table, about 4,8")
    for button, words, numbers in [
        (None, "first 3", range(3)),
        ("more", "first 6", range(6)),
        ("turn", "last 3", range(297, 300)),
        ("more", "last 6", range(294, 300)),
    ]:
        if button:
            press_button(page, f"#stored [name={button}]")
        page.wait(says("#stored [role=status]", f"{words} of 300 elements"))
        starts = [int(line[1:4]) for line in text(page, "#stored .parts").splitlines()]
        assert starts == list(numbers), starts
    assert has_focus(page, "#stored [name=more]")
    other.delete("large")


def shows_old_rows(page, pictures, name):
    marks_as_old(page, ".scroll")
    assert text(page, "#replicas") == ""
    if pictures:
        page.picture(os.path.join(pictures, f"data-{name}.png"))


def is_current(page):
    page.wait("document.querySelectorAll('body:not(.unheard) #replicas .stable').length === 3")


def survives_a_hang(page, replicas, pictures):
    choose(page, "lamps/hall", "on")
    with hung([replica["pid"] for replica in replicas]):
        shows_old_rows(page, pictures, "hung")
    is_current(page)


def survives_a_restart(page, servers, pictures):
    choose(page, "lamps/hall", "on")
    servers.stop_cluster()
    shows_old_rows(page, pictures, "stopped")
    page.fill("#find [name=prefix]", "lamps/")
    page.wait("document.querySelectorAll('#entries tr').length === 0")

    servers.cluster()
    is_current(page)
    save(page, "lamps/hall", "dim")


def asks_before_it_writes_to_another_cluster(page, servers):
    choose(page, "lamps/hall", "dim")
    servers.stop_cluster()
    shutil.rmtree(os.path.dirname(servers.config))
    other = Client(servers.cluster()[0]["url"])
    other.put("lamps/hall", "of the new cluster")
    page.wait(says(row("lamps/hall"), "of the new cluster"))

    page.fill("#edit [name=text]", "of the old cluster")
    page.click("#save")
    answer(page, "has a value already", "#no")
    assert stored(other, "lamps/hall")[0] == ["of the new cluster"]


def waits_for_slow_replicas(page, servers):
    servers.stop_cluster()
    page.open(servers.cluster("--watch")[0]["url"] + "/")
    is_current(page)
    page.evaluate("""{ window.said = new Set();
        const note = () => said.add(document.body.innerText.match(/\\w+ does not answer/)?.[0]);
        new MutationObserver(note).observe(document.body, { childList: true, characterData: true, subtree: true });
        performance.clearResourceTimings(); }""")

    servers.change_links("delay", "1000", "rm0")
    page.wait("""performance.getEntriesByType('resource')
        .some(({ name, duration }) => name.endsWith('/replicas') && duration > 2000)""")
    is_current(page)
    said = page.evaluate("[...said].filter((words) => words)")
    assert said == [], said

    servers.change_links("heal")
    servers.change_links("cut", "rm2")
    page.wait(says("#replicas", "rm2 does not answer"))
    servers.change_links("heal")


def use(page, token):
    page.wait("document.getElementById('access').offsetHeight")
    page.fill("#access [name=token]", token)
    page.click("#access button")


def leads_to_the_field_for_the_token(page):
    page.wait(says("#about", "Enter a token"))
    page.fill("#edit [name=key]", "door")
    page.click("#save")
    page.wait(says("#done", "was not saved"))
    assert text(page, "#done") == "“door” was not saved. Enter a token in the field “Token” at the top."
    assert has_focus(page, "#access [name=token]")


def guides_a_limited_token(page):
    page.wait(says("#about:not(.failed)", "Enter a token"))
    use(page, LIMITED_TOKEN)
    page.wait(says("#about:not(.failed)", "Enter one of its prefixes"))
    page.fill("#find [name=prefix]", "presence/")
    page.wait(says(row("presence/ann"), "in the kitchen"))
    use(page, FULL_TOKEN)
    page.fill("#find [name=prefix]", "")
    page.wait(says(row("visits"), "42"))


def lets_a_token_be_corrected(page):
    use(page, f"“{FULL_TOKEN}”")
    page.wait(says("#about.failed", "curly quote"))
    page.evaluate("window.isOld = true; location.reload()")
    page.wait("!window.isOld && " + says("#about.failed", "curly quote"))
    use(page, "a-token-with-a-typo")
    page.wait(says("#about.failed", "does not know this token"))
    use(page, f" {FULL_TOKEN}\u00a0")
    page.wait(says(row("visits"), "42"))

    page.click("#forget")
    page.wait(says("#about", "Enter a token"))
    assert text(page, "#entries") == ""


def main():
    program, chromium = sys.argv[1:3]
    pictures = sys.argv[3] if len(sys.argv) > 3 else None
    with Servers(program) as servers:
        replicas = servers.cluster()
        url = replicas[0]["url"]
        other = Client(url)
        page = Chromium(chromium)
        servers.callback(page.close)
        page.look(1280, 600)
        page.open(f"{url}/")
        edits_and_follows(page, other, pictures)
        asks_before_it_destroys(page, url)
        keeps_the_work_of_others(page, other)
        says_whether_more_keys_follow(page, other)
        promises_no_keys_after_a_large_last_value(page, other)
        keeps_the_place_and_the_focus(page, other)
        keeps_a_draft(page)
        saves_once(page, other)
        renews_a_time_to_live(page, other)
        shows_each_concurrent_text(page, other, pictures)
        shows_concurrent_texts_that_exceed_an_answer(page, other)
        retries_without_a_second_effect(page, other)
        has_nothing_to_delete(page)
        shows_that_a_value_is_cut(page, other)
        pages_through_a_large_set(page, other)
        shows_when_each_part_expires(page, other)
        # The viewer asks twice for the length of a key that turns out to have only texts, and handles the
        # refusal. The browser logs it anyway.
        assert ["status of 422" in problem for problem in page.problems] == [True] * 2, page.problems
        page.problems.clear()

        page.open(f"{servers.gateway()}/")
        leads_to_the_field_for_the_token(page)
        guides_a_limited_token(page)
        lets_a_token_be_corrected(page)
        assert all("status of 40" in problem for problem in page.problems), page.problems

        page.look(1280, 600)
        page.open(f"{url}/")
        survives_a_hang(page, replicas, pictures)
        survives_a_restart(page, servers, pictures)
        waits_for_slow_replicas(page, servers)
        asks_before_it_writes_to_another_cluster(page, servers)
        assert all("Failed to load resource" in problem for problem in page.problems), page.problems
        print("ok the data page: edits, drafts, retries, expiry, concurrent texts, tokens, a phone, slow links, restarts")


main()
