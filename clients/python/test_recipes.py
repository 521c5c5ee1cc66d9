"""Runs the book's recipes, which test.sh has copied into a module, through a cut and a heal.

The arguments are the program, the directory of a cluster, and the URLs of its first two members.
test-recipes.js does the same for JavaScript.
"""

import contextlib
import subprocess
import sys
import threading
import time
import unittest
from types import SimpleNamespace
from unittest import mock

from chinwag import Client, SessionLost
from recipes import Channel, Copy

PROGRAM, DIRECTORY, TOKYO, PARIS = sys.argv[1:5]


@contextlib.contextmanager
def cut(tokyo, paris):
    """Cuts Tokyo off between two states that both clients have."""
    meet(tokyo, paris)
    subprocess.run([PROGRAM, "cluster", "--dir", DIRECTORY, "cut", "rm0"], check=True, capture_output=True)
    try:
        yield
    finally:
        subprocess.run([PROGRAM, "cluster", "--dir", DIRECTORY, "heal"], check=True, capture_output=True)
    meet(tokyo, paris)


def meet(one, other):
    """Waits until the member of each client has all that the other client has seen."""
    one.with_session(other.session).get("none")
    other.with_session(one.session).get("none")


def until(condition):
    end = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < end, "the condition never held"
        time.sleep(0.02)


def texts(channel, limit=20):
    return [text for _, text in channel.read("reader", limit)]


def names(client, key):
    return [element for piece in client.elements(key) for element in sorted(piece)]


class Recipes(unittest.TestCase):
    def setUp(self):
        self.tokyo, self.paris = Client(TOKYO), Client(PARIS)

    def channels(self, keep=1000):
        return [Channel(client, self.id(), keep) for client in (self.tokyo, self.paris)]

    def test_chat_keeps_the_newest_messages_of_a_quiet_site(self):
        self.check_quiet_site(*self.channels(keep=10))

    def test_one_post_from_a_fast_clock_spoils_no_later_order(self):
        tokyo, paris = self.channels(keep=10)
        with mock.patch("recipes.time", SimpleNamespace(time_ns=lambda: time.time_ns() + 3600 * 10**9)):
            paris.post("from the future")

        self.check_quiet_site(tokyo, paris)

    def check_quiet_site(self, tokyo, paris):
        with cut(self.tokyo, self.paris):
            for number in range(15):
                paris.post(f"paris {number}")
            paris.read("ann")
            posted_at = time.time()
            until(lambda: time.time() > posted_at + 0.02)
            for number in range(3):
                tokyo.post(f"tokyo {number}")

        unread = paris.unread("ann")
        paris.post("healed")

        kept = [f"paris {number}" for number in range(9, 15)] + ["tokyo 0", "tokyo 1", "tokyo 2", "healed"]
        self.assertEqual((unread, texts(paris)), (3, kept))

    def test_user_who_has_read_on_both_sides_misses_only_the_quiet_one(self):
        tokyo, paris = self.channels()

        with cut(self.tokyo, self.paris):
            for channel in (tokyo, paris, paris, paris):
                channel.post("hello")
                channel.read("ann")

        self.assertEqual((tokyo.unread("ann"), paris.unread("ann")), (1, 1))

    def test_edit_does_not_undo_a_deletion(self):
        tokyo, paris = self.channels()
        spam, typo = paris.post("spam"), paris.post("helo")

        with cut(self.tokyo, self.paris):
            paris.delete(spam)
            tokyo.edit(spam, "more spam")
            tokyo.edit(typo, "hello")

        self.assertEqual((texts(tokyo), texts(paris)), (["hello"], ["hello"]))

    def test_only_a_message_can_be_edited(self):
        _, paris = self.channels()
        name = paris.post("helo")
        paris.edit(name, "hello")

        for wrong in ("nonsense", "999999999999999-0", f"{name}/edit"):
            self.assertRaises(KeyError, paris.edit, wrong, "spam")
        paris.post("next")

        self.assertEqual(texts(paris), ["hello", "next"])

    def test_reply_from_a_slow_clock_follows_its_question(self):
        _, paris = self.channels()
        question = paris.post("question")

        with mock.patch("recipes.time", SimpleNamespace(time_ns=lambda: 1)):
            reply = paris.post("reply")

        earlier = self.paris.elements(paris.log, after="map:" + reply, backward=True)
        self.assertEqual((texts(paris), list(earlier)), (["question", "reply"], [{question: "question"}]))

    def test_chat_shows_the_end_of_a_long_log(self):
        _, paris = self.channels()
        for text in "abc":
            paris.post(text)

        self.assertEqual(texts(paris, limit=2), ["b", "c"])

    def test_message_that_arrives_during_a_read_stays_unread(self):
        _, paris = self.channels()
        last_fields = paris._last_fields

        def read_and_post(limit):
            fields = last_fields(limit)
            self.channels()[1].post("late")
            return fields

        with mock.patch.object(paris, "_last_fields", read_and_post):
            shown = paris.read("ann")

        self.assertEqual((shown, paris.unread("ann")), ([], 1))

    def test_copy_follows_its_side_and_then_has_both_values(self):
        self.paris.put("py-flags/checkout", "old")
        copy = Copy(Client(TOKYO, session=self.paris.session), "py-flags/")
        self.assertTrue(copy.loaded.wait(120))

        def state():
            return copy.is_current, sorted(copy.items["py-flags/checkout"].values)

        self.assertEqual(state(), (True, ["old"]))
        self.assertFalse(copy.is_off("py-flags/checkout") or copy.is_off("py-flags/absent"))
        with cut(self.tokyo, self.paris):
            self.tokyo.put("py-flags/checkout", "off")
            self.paris.put("py-flags/checkout", "on")
            until(lambda: state() == (False, ["off"]))
        until(lambda: state() == (True, ["off", "on"]))
        self.assertTrue(copy.is_off("py-flags/checkout"))

    def test_copy_outlives_a_lost_session(self):
        self.paris.put("py-lost/flag", "on")
        loss = SessionLost("session_lost", "the session is lost")
        client = mock.Mock(**{"watch.side_effect": [loss, self.paris.watch(prefix="py-lost/")]})

        with self.assertLogs():
            copy = Copy(client, "py-lost/")
            self.assertTrue(copy.loaded.wait(120))

        self.assertEqual(list(copy.items), ["py-lost/flag"])

    def test_copy_keeps_its_items_but_is_not_current_during_a_load(self):
        states, created = [], threading.Event()

        def play(watch, events):
            """Notes the state of the copy before each event, and before the watch loses its session."""
            created.wait()
            for kind, items in events:
                states.append((copy.is_current, *copy.items))
                watch.items = items
                yield {"kind": kind}
            states.append((copy.is_current, *copy.items))
            raise SessionLost("session_lost", "the session is lost")

        def watch_of(*events):
            watch = mock.MagicMock()
            watch.__iter__.side_effect = lambda: play(watch, events)
            return contextlib.nullcontext(watch)

        old, new = {"old": None}, {"new": None}
        watches = [
            watch_of(("complete", old), ("reloading", old), ("complete", old)),
            watch_of(("connected", {}), ("complete", new)),
            SystemExit,  # Ends the thread.
        ]
        with self.assertLogs() as logs:
            copy = Copy(mock.Mock(**{"watch.side_effect": watches}), "")
            created.set()
            until(lambda: len(logs.records) == 2)

        first = [(False,), (True, "old"), (False, "old"), (True, "old")]
        self.assertEqual(states, [*first, (False, "old"), (False, "old"), (True, "new")])

    def test_trim_keeps_the_last_elements_of_each_kind(self):
        client = self.paris
        for first in range(0, 1_200, 600):
            elements = [f"{number:04}" for number in range(first, first + 600)]
            client.batch([{"insert": {"key": "py-set", "element": element}} for element in elements])
        for text in "cba":
            client.push("py-list", text)

        removed = [client.trim(key, 2) for key in ("py-set", "py-list", "py-list", "py-absent")]

        kept = names(client, "py-set"), [text for _, text in client.get_list("py-list")]
        self.assertEqual((removed, kept), ([1_198, 1, 0, 0], (["1198", "1199"], ["b", "a"])))
        self.assertRaises(ValueError, client.trim, "py-set", -1)

    def test_trim_takes_a_long_key(self):
        key = "\U0001f511" * 4_000
        for first in range(0, 100, 25):
            elements = map(str, range(first, first + 25))
            self.paris.batch([{"insert": {"key": key, "element": element}} for element in elements])

        self.assertEqual((self.paris.trim(key, 1), names(self.paris, key)), (99, ["99"]))

    def test_trim_notices_a_concurrent_one(self):
        for field in "abcd":
            self.paris.set_field("py-map", field, "")

        # The length is that from before another client's trim.
        with mock.patch("chinwag.AsyncClient.length", return_value=9):
            removed = [self.paris.trim("py-map", keep) for keep in (5, 3)]

        self.assertEqual((removed, names(self.paris, "py-map")), ([0, 1], ["b", "c", "d"]))


unittest.main(argv=sys.argv[:1])
