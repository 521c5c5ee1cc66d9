"""Opens the explorer in a headless Chromium, clicks through it, and checks its content.

Arguments: the directory of the programs, Chromium, and optionally a directory for screenshots.
"""

import json
import os
import re
import sys

from chromium import Chromium, says
from explorer import Explorer, at, equal

SINGLE_PASS = "#model=counter&bug=scans+blocked+updates+only+once&find=nothing+stays+blocked+once+its+dependencies+are+met"
TWO_LEADERS = "#model=bank-leader-change&bug=ignores+accepted+proposals&path=0.0.1.1.3.0.2.2.3.1.2"


def a_counterexample_is_opened_from_the_example_runs(page, explorer):
    page.open(explorer.base)
    at(page, 0)
    page.press("f")
    page.wait("document.querySelector('#examples[open]')")
    # Harmless seeded bugs have no counterexample, and so no link.
    heads = page.evaluate("[...document.querySelectorAll('#examples-list h3')].map((h) => h.textContent).join('; ')")
    # The exact numbers do not matter here.
    assert re.search(r"their counterexamples \(\d+\); .*they have no counterexample \(\d+\); ", heads), heads
    equal(page.evaluate("document.querySelectorAll('#examples-list h3 + ul')[1].querySelectorAll('a').length"), 0)
    page.evaluate("""{ const search = document.getElementById('examples-search');
        search.value = 'scans blocked updates only once'; search.dispatchEvent(new Event('input')); }""")
    equal(page.evaluate("document.querySelectorAll('#examples-list a').length"), 1)
    page.evaluate("document.querySelector('#examples-list a').click()")
    page.wait("document.querySelector('.violated')")
    said = page.evaluate("document.querySelector('.violated').innerText")
    assert "nothing stays blocked once its dependencies are met" in said and "rm1 still blocks update c" in said, said
    assert "step 5 of 5" == page.evaluate("document.getElementById('position').textContent")


def what_each_step_changes_is_marked(page, _):
    touched = "[...document.querySelectorAll('.touched')].map((card) => card.dataset.party).join()"
    page.press("Home")
    at(page, 0)
    equal(page.evaluate(touched), "")
    equal(page.evaluate("document.querySelectorAll('main .changed, main .new, main .gone').length"), 0)
    for step, party in enumerate(["rm0", "fe1", "rm0", "rm0", "rm1"], 1):
        page.evaluate("document.getElementById('forward').click()")
        at(page, step)
        # Sending gossip changes only the messages in flight.
        equal(page.evaluate(touched), "" if step == 4 else party)
    entries = "[...document.querySelectorAll('.entry.changed')].map((entry) => entry.textContent).join()"
    equal(page.evaluate(entries), "1,2,2,2")
    equal(page.evaluate("document.querySelector('[data-party=rm1] .mark[title]').title"), "was empty")
    equal(page.evaluate("document.querySelectorAll('[data-party=rm1] tr.new').length"), 2)
    equal(page.evaluate("document.querySelectorAll('[data-party=rm1] .tag.waits').length"), 1)
    equal(page.evaluate("document.querySelectorAll('#messages .gone').length"), 1)
    page.press("ArrowLeft")
    at(page, 4)
    equal(page.evaluate("document.querySelector('.violated')"), None)
    equal(page.evaluate("document.querySelectorAll('#messages .new').length"), 1)
    steps = page.evaluate("document.querySelectorAll('#diagram circle').length")
    page.press("End")
    at(page, 5)
    page.wait(f"document.querySelectorAll('#diagram circle').length > {steps}")


def a_reload_and_a_sent_link_show_the_same(page, explorer):
    page.press("h")
    at(page, 4)
    state = "document.querySelector('main').innerText + document.getElementById('diagram').innerHTML"
    before, address = page.evaluate(state), page.evaluate("location.href")
    assert "at=4" in address, address
    page.call("Page.reload")
    page.wait("document.body?.dataset.at === '4'")
    equal(page.evaluate(state), before)
    page.open("about:blank")
    page.open(address)
    page.wait("document.body?.dataset.at === '4'")
    equal(page.evaluate(state), before)


def steps_are_grouped_searched_and_taken(page, explorer):
    page.open(explorer.base + "#model=two-clients")
    page.wait("document.getElementById('model').value === 'two-clients' && document.body.dataset.at === '0'")
    heads = "[...document.querySelectorAll('#steps h3')].map((head) => head.textContent).join()"
    equal(page.evaluate(heads), "at rm0,at rm1")
    page.press("g")
    equal(page.evaluate(heads), "update")
    page.press("/")
    equal(page.evaluate("document.activeElement.id"), "search")
    page.call("Input.insertText", text="fe1 -> rm1")
    equal(page.evaluate("document.querySelectorAll('#steps button').length"), 1)
    page.press("Enter")
    at(page, 1)
    equal(page.evaluate("document.querySelector('.touched').dataset.party"), "rm1")
    page.evaluate("document.activeElement.blur()")
    page.press("1")
    at(page, 2)
    page.evaluate("history.back()")
    at(page, 1)


def the_keyboard_is_documented_and_works(page, explorer):
    page.press("?")
    page.wait("document.querySelector('#help[open]')")
    keys = page.evaluate("document.getElementById('keys').innerText")
    for word in ["jump to the nearest violation", "random walk", "search", "one step back"]:
        assert word in keys, keys
    page.evaluate("document.getElementById('help').close()")
    page.press("r")
    page.wait("Number(document.body.dataset.at) > 5")
    page.open(explorer.base + "#model=counter&bug=scans+blocked+updates+only+once")
    page.wait("document.getElementById('bug').value !== '' && document.body.dataset.at === '0'")
    page.press("v")
    page.wait("document.querySelector('.violated')")
    at(page, 5)


def a_fair_continuation_is_walked_through(page, explorer):
    page.open(explorer.base + "#model=two-clients&bug=never+acknowledges+gossip"
              "&find=gossip+terminates")
    page.wait("document.querySelector('.violated')?.innerText.includes('will never stop sending')")
    page.press("ArrowLeft")
    page.wait("!document.querySelector('.violated')")
    assert "The faults have ended" in page.evaluate("document.getElementById('steps').innerText")


def a_long_run_keeps_its_names_and_numbers(page, explorer):
    page.open(explorer.base + TWO_LEADERS)
    at(page, 11)
    page.evaluate("scrollTo(0, document.body.scrollHeight)")
    assert page.evaluate("document.getElementById('diagram').scrollTop") > 500
    # A name is in view if it is the topmost element at its own place.
    in_view = """[...document.querySelectorAll('#diagram text')].filter((text) => {
        const { x, y, width, height } = text.getBoundingClientRect();
        return /^(rm|fe)\\d$/.test(text.textContent)
            && document.elementFromPoint(x + width / 2, y + height / 2) === text;
    }).map((text) => text.textContent).join()"""
    equal(page.evaluate(in_view), "rm0,rm1,fe0,fe1")
    equal(page.evaluate("document.getElementById('position').textContent"), "steps 12–13 of 13")
    equal(page.evaluate("document.querySelector('.violated p').textContent"), "violated at step 12")
    equal(page.evaluate("document.querySelector('#path .current').value"), 12)


def consensus_is_shown_as_the_help_explains(page, explorer):
    page.open(explorer.base + TWO_LEADERS)
    at(page, 11)
    equal(page.evaluate("document.querySelector('[data-party=rm0] .ts').textContent"), "[0,0;1]●")
    explained = page.evaluate("[...document.querySelectorAll('#help code')].map((code) => code.textContent)")
    for notation in ["ordered:1", "[2,0;1]", "view 1 of rm0", "?", "a(Refused(10))"]:
        assert notation in explained, (notation, explained)


def files_are_saved(explorer):
    found = explorer.post("/api/find", {"model": "sent-twice", "seeded_bug": "applies duplicates",
                                        "until": "an update is applied at most once"})
    begins = {"svg": "<svg", "txt": "Seeded bug", "json": "{"}
    for form, start in begins.items():
        file = explorer.post("/api/export", {"place": found["place"], "format": form})
        assert file["name"].endswith(form) and file["text"].startswith(start) and len(file["text"]) > 300, file


def every_example_run_leads_where_it_says(explorer):
    examples = json.loads(explorer.ask("GET", "/api/catalogue")[1])
    for seeded_bug in examples["seeded_bugs"]:
        if seeded_bug["by"]:
            place = {"model": seeded_bug["model"], "seeded_bug": seeded_bug["name"], "until": seeded_bug["by"]}
            state = explorer.post("/api/state", explorer.post("/api/find", place)["place"])
            assert seeded_bug["by"] in state["violated"] and state["found"] == seeded_bug["by"], seeded_bug
    for witness in examples["witnesses"]:
        place = {"model": witness["model"], "until": witness["name"]}
        state = explorer.post("/api/state", explorer.post("/api/find", place)["place"])
        assert witness["name"] in state["seen"] and not state["violated"], witness
    assert len(examples["seeded_bugs"]) > 50 and len(examples["witnesses"]) >= 10, examples


def strangers_are_turned_away(explorer):
    good = f"127.0.0.1:{explorer.port}"
    equal(explorer.ask("GET", "/")[0], 200)
    for host in ["evil.example", f"evil.example:{explorer.port}", "127.0.0.1", f"{good}.evil.example"]:
        equal(explorer.ask("GET", "/", Host=host)[0], 403)
        equal(explorer.ask("POST", "/api/state", "{}", Host=host, Content_Type="application/json")[0], 403)
    equal(explorer.ask("POST", "/api/state", '{"model":"two-clients"}')[0], 415)
    equal(explorer.ask("POST", "/api/state", " " * 70_000, Content_Type="application/json")[0], 413)
    for body in ["", "[", "{}", '{"model":"none"}', '{"model":"two-clients","path":[99]}', '{"model":"two-clients","path":[-1]}',
                 json.dumps({"model": "two-clients", "path": [0] * 501})]:
        status, text = explorer.ask("POST", "/api/state", body, Content_Type="application/json")
        assert status == 400 and text.strip(), (body, status, text)
    equal(explorer.ask("GET", "/nothing")[0], 404)


def it_fits_a_phone_and_needs_nothing_from_elsewhere(page, explorer, pictures):
    page.open(explorer.base + SINGLE_PASS)
    page.wait("document.querySelector('.violated') && document.querySelector('#diagram svg')")
    for name, width, height, dark in [("light", 1280, 960, False), ("dark", 1280, 960, True),
                                      ("phone", 390, 844, False), ("phone-dark", 390, 844, True)]:
        page.look(width, height, dark)
        widest = page.evaluate("document.scrollingElement.scrollWidth")
        assert widest <= width, f"{name}: {widest} pixels wide"
        if pictures:
            page.picture(os.path.join(pictures, f"explorer-{name}.png"))
    page.look(1280, 960)
    loaded = page.evaluate("performance.getEntriesByType('resource').map((entry) => entry.name).join(' ')")
    assert all(name.startswith(explorer.base) for name in loaded.split()), loaded


def stateright_shows_each_kind_of_violation(page, program, pictures):
    for name, bug, reason in [("stateright", "answers too early", "but then reads []"),
                              ("stateright-availability", "answers once all replicas", "holds back the query"),
                              ("stateright-liveness", "assumes that sent messages arrive", "waits forever")]:
        explorer = Explorer(program, "--seeded-bug", bug, addresses=2)
        try:
            page.look(1280, 700)
            page.open(explorer.stateright)
            for text in ["VIOLATED", "Guarantee: ", reason, f"Seeded bug: {bug}", "executed operation table"]:
                page.wait(f"document.body.innerText.includes('{text}')")
            assert not re.search("holds:|Run to completion|Current state[?]", page.evaluate("document.body.innerText"))
            equal(page.evaluate("""document.querySelector('.main-flex-right').getBoundingClientRect().top
                - document.querySelector('nav').getBoundingClientRect().top"""), 0)
            if pictures:
                page.picture(os.path.join(pictures, f"{name}.png"))
        finally:
            explorer.close()


def stateright_always_shows_a_step_or_says_why_not(page, program):
    explorer = Explorer(program, "--model", "failover", "--seeded-bug", "never fails over", addresses=2)
    try:
        page.look(1280, 800)
        page.open(explorer.base)
        page.wait(says("main", "At the start:"))

        for wrong in ["#/steps/0/99", "#/steps/0?offset=9", "#/nowhere"]:
            page.evaluate(f"location.hash = '{wrong}'")
            page.wait(says(".wrong-link", wrong) + " && document.querySelector('main').offsetHeight === 0")
            page.click(".wrong-link a")
            page.wait("document.querySelector('main').offsetHeight > 0")

        # The run is longer than its box, and its last step loses a message.
        page.look(1280, 360)
        page.evaluate(f"location = '{explorer.stateright}'")
        page.wait(says("main", "This is its last step."))
        assert page.evaluate("(box => box.scrollHeight > box.clientHeight)(document.querySelector('.diagram'))")
        for part in [".names", "text.lost:nth-last-of-type(2)"]:
            assert page.evaluate(f"""(() => {{
                const [box, part] = ['.diagram', '.diagram {part}'].map(
                    (where) => document.querySelector(where).getBoundingClientRect());
                return part.top >= box.top - 1 && part.bottom <= box.bottom + 1;
            }})()"""), part

        # One step before the first, as after the key Up there. The list of steps must stay.
        steps = explorer.stateright.split("#/steps")[1].count("/")
        page.evaluate(f"location.hash += '?offset={steps}'")
        page.wait(says("main", "At the start:") + " && " + says(".path-list", "the network loses"))
    finally:
        explorer.close()


def main():
    directory, chromium = sys.argv[1:3]
    pictures = sys.argv[3] if len(sys.argv) > 3 else None
    program = os.path.join(directory, "check-all")
    explorer = Explorer(program, "two-clients")
    page = Chromium(chromium)
    try:
        page.look(1280, 960)
        for test in [a_counterexample_is_opened_from_the_example_runs, what_each_step_changes_is_marked,
                     a_reload_and_a_sent_link_show_the_same, steps_are_grouped_searched_and_taken,
                     the_keyboard_is_documented_and_works, a_fair_continuation_is_walked_through,
                     a_long_run_keeps_its_names_and_numbers, consensus_is_shown_as_the_help_explains]:
            test(page, explorer)
            print("ok", test.__name__.replace("_", " "), flush=True)
        files_are_saved(explorer)
        every_example_run_leads_where_it_says(explorer)
        strangers_are_turned_away(explorer)
        it_fits_a_phone_and_needs_nothing_from_elsewhere(page, explorer, pictures)
        equal(page.problems, [])
        stateright_shows_each_kind_of_violation(page, os.path.join(directory, "check"), pictures)
        stateright_always_shows_a_step_or_says_why_not(page, os.path.join(directory, "check"))
        print("ok files, example runs, strangers, a phone, stateright's own")
    finally:
        page.close()
        explorer.close()


main()
