"""Runs Django's own tests for backends, and ours for cookies and partitions.

    python test_django.py TESTS PROGRAM DIRECTORY URL URL [NAME...]

TESTS is that directory of Django's source package. DIRECTORY belongs to `chinwag cluster --watch`, and the
URLs to its replicas 0 and 1.
"""

import asyncio
import json
import subprocess
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest import mock

import chinwag
import django
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache import cache, caches
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.http import HttpResponse, JsonResponse
from django.test import SimpleTestCase, TestCase, override_settings
from django.urls import path

TESTS, PROGRAM, DIRECTORY, HERE, THERE, *NAMES = sys.argv[1:]
BACKEND = "chinwag.django.Cache"

sys.path.append(TESTS)
settings.configure(
    CACHES={
        "default": {"BACKEND": BACKEND, "LOCATION": HERE},
        "there": {"BACKEND": BACKEND, "LOCATION": THERE},
        "nowhere": {"BACKEND": BACKEND, "LOCATION": "http://127.0.0.1:1", "OPTIONS": {"timeout": 0.5}},
    },
    SESSION_ENGINE="chinwag.django",
    MIDDLEWARE=["chinwag.django.SessionMiddleware"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django.contrib.sessions", "cache", "sessions_tests"],
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="test",
)
django.setup()

from cache.tests import BaseCacheTests, caches_setting_for_tests
from chinwag._requests import Attempt
from chinwag.django import Cache, SessionStore
from sessions_tests.tests import SessionTestsMixin


class DjangoSessionTests(SessionTestsMixin, SimpleTestCase):
    backend = SessionStore


# Django skips three tests of `MAX_ENTRIES`, as it does for Redis, because the store evicts nothing.
@override_settings(CACHES=caches_setting_for_tests(settings.CACHES["default"], exclude={"cull", "zero_cull"}))
class DjangoCacheTests(BaseCacheTests, TestCase):
    pass


def name(request):
    if request.GET:
        request.session.update(request.GET.dict())
    return HttpResponse(request.session.get("name", "nobody"))


def contents(request):
    """Calls the method of the session that the parameter `call` names, and shows all data.

    An update of `new_basket` sets `basket` only if it is missing.
    """
    if call := request.GET.get("call"):
        getattr(request.session, call)()
    for name, value in json.loads(request.GET.get("update", "{}")).items():
        if name.startswith("new_"):
            request.session.setdefault(name.removeprefix("new_"), value)
        else:
            request.session[name] = value
    request.session.pop(request.GET.get("pop"), None)
    return JsonResponse(dict(request.session))


urlpatterns = [path("", name), path("contents", contents)]


def there():
    return override_settings(SESSION_CACHE_ALIAS="there")


@contextmanager
def partition():
    """Cuts replica 0 off. Before and afterwards, both replicas have the same updates."""
    command = [PROGRAM, "cluster", "--dir", DIRECTORY]
    exchange()
    subprocess.check_output([*command, "cut", "rm0"])
    try:
        yield
    finally:
        subprocess.check_output([*command, "heal"])
        exchange()


def exchange():
    for source, target in [(HERE, THERE), (THERE, HERE)]:
        writer = chinwag.Client(source)
        writer.delete("none")
        chinwag.Client(target, session=writer.session).lookup("none")


class SessionTests(SimpleTestCase):
    def visit(self, cookie="", **changes):
        """Returns the name in a session, and the new cookie."""
        self.client.cookies["sessionid"] = cookie
        response = self.client.get("/", changes)
        self.assertEqual(response.status_code, 200)
        return response.text, self.client.cookies["sessionid"].value

    def change(self, cookie, call="", pop="", **update):
        """Calls a method of a session and changes its data. Returns the data, and the new cookie."""
        self.client.cookies["sessionid"] = cookie
        response = self.client.get("/contents", {"call": call, "pop": pop, "update": json.dumps(update)})
        return response.json(), self.client.cookies["sessionid"].value

    def test_missing_or_forged_token_is_no_login(self):
        _, old = self.visit(name="old")
        _, new = self.visit(old, name="new")
        key, token, signature = new.split(":")

        for forged in [key, f"{key}:", f"{key}:{token}", f"{key}:{old.split(':')[1]}:{signature}", "ä" * 40]:
            self.assertEqual(self.visit(forged), ("nobody", ""))
        self.assertEqual(self.visit(old)[0], "new")

    def test_session_of_the_test_client_is_accepted(self):
        session = self.client.session
        session["name"] = "Ann"
        session.save()

        self.assertEqual(self.client.get("/").text, "Ann")

    def test_unreachable_save_suspends_only_its_login(self):
        ann, bob = (self.visit(name=name)[1] for name in ("Ann", "Bob"))

        with partition():
            _, ann = self.change(ann, name="Anne", basket=["apple"])
            with there(), self.assertLogs("chinwag.django"):
                self.assertEqual([self.visit(ann), self.visit(bob)], [("nobody", ann), ("Bob", bob)])
                self.assertEqual(self.change(ann, new_basket=[], new_totals={"cents": 0})[1], ann)
                self.assertTrue(SessionStore(ann).exists(ann.split(":")[0]))
                with override_settings(SESSION_SAVE_EVERY_REQUEST=True):
                    self.client.cookies["sessionid"] = ann
                    self.assertEqual(self.client.get("/").cookies, {})

        with there():
            self.assertEqual(self.change(ann)[0], {"name": "Anne", "basket": ["apple"]})

    def test_assignments_to_a_suspended_session_are_merged(self):
        cookies = [self.change("", name="Ann", basket=["outdated"])[1] for _ in range(3)]

        with partition():
            cookies = [self.change(cookie, basket=["apple"])[1] for cookie in cookies]
            with there(), self.assertLogs("chinwag.django"):
                _, filled = self.change(cookies[0], new_visits=1, new_basket=["plum"])
                _, filled = self.change(filled, basket=["plum", "pear"])
                _, renamed = self.change(cookies[1], name="Bob", basket=[])
                _, forgotten = self.change(self.change(cookies[2], name="Bob")[1], pop="name")
                self.assertEqual(self.change(renamed)[0], {"name": "Bob", "basket": []})

            # This site has the last save, but not Bob's login, so it must not show Ann.
            with self.assertLogs("chinwag.django"):
                self.assertEqual(self.visit(renamed), ("nobody", renamed))

        merged = [self.change(cookie) for cookie in (filled, renamed, forgotten)]
        ann, bob = {"name": "Ann", "basket": ["apple"], "visits": 1}, {"name": "Bob", "basket": []}
        self.assertEqual([data for data, _ in merged], [ann, bob, {"basket": ["apple"]}])
        self.assertEqual([cookie.count(":") for _, cookie in merged], [2] * 3)

        self.visit(merged[1][1], name="Robert")
        self.assertEqual(self.visit(renamed)[0], "Robert")

    def test_suspended_session_keeps_the_lifetime_of_its_cookie(self):
        with partition():
            cookies = [self.change("", name="Ann", _session_expiry=age)[1] for age in (0, 3_000_000)]
            with there(), self.assertLogs("chinwag.django"):
                ages = []
                for cookie in cookies:
                    self.change(self.change(cookie, page=1)[1], page=2)
                    ages.append(self.client.cookies["sessionid"]["max-age"])

        self.assertEqual(ages, ["", 3_000_000])

    def test_logout_or_new_login_ends_a_suspended_session(self):
        calls = ["flush", "cycle_key", "clear"]

        with partition():
            old = [self.change("", name="Ann", basket=["apple"])[1] for _ in calls]
            with there(), self.assertLogs("chinwag.django"):
                new = [self.change(cookie, call, name="Bob")[1] for cookie, call in zip(old, calls)]

        self.assertEqual([self.change(cookie)[0] for cookie in old + new], [{}] * 3 + [{"name": "Bob"}] * 3)

    def test_slow_server_fails_the_request(self):
        _, cookie = self.visit(name="Ann")

        with mock.patch("chinwag.Client.read", side_effect=chinwag.Unavailable("timeout", "it hangs")):
            self.assertRaises(chinwag.Unavailable, SessionStore(cookie).load)

        self.assertEqual(self.visit(cookie)[0], "Ann")

    def test_save_that_becomes_unreachable_destroys_nothing(self):
        _, cookie = self.visit(name="Ann")
        session = SessionStore(cookie)
        session["page"] = 2

        with mock.patch("chinwag.Client.read", side_effect=chinwag.Unavailable("dependency_unreachable", "")):
            self.assertRaises(chinwag.Unavailable, session.save)

        self.assertEqual(self.visit(cookie)[0], "Ann")

    def test_outage_of_all_servers_is_no_logout(self):
        _, cookie = self.visit(name="Ann")

        with override_settings(SESSION_CACHE_ALIAS="nowhere"):
            self.assertRaises(chinwag.Unavailable, SessionStore(cookie).load)

    def test_logout_with_unknown_outcome_is_retried(self):
        _, cookie = self.visit(name="Ann")
        outcomes = [chinwag.OutcomeUnknown("no_answer", "the server has crashed"), mock.DEFAULT]

        with mock.patch("chinwag.Client.batch", wraps=cache.client.batch, side_effect=outcomes):
            SessionStore(cookie).flush()

        self.assertEqual(self.visit(cookie)[0], "nobody")

    def test_logout_wins_over_save_in_partition(self):
        flushed, cycled = (self.visit(name="Ann")[1] for _ in range(2))

        with partition():
            SessionStore(flushed).flush()
            SessionStore(cycled).cycle_key()
            with there():
                visits = [self.visit(cookie, page="2") for cookie in (flushed, cycled)]

        self.assertEqual([(name, self.visit(cookie)[0]) for name, cookie in visits], [("Ann", "nobody")] * 2)

    def test_save_of_the_cookie_wins_over_an_older_revision(self):
        _, first = self.visit(name="first")

        with partition():
            _, second = self.visit(first, name="second")
            _, third = self.visit(second, name="third")
            with there():
                self.visit(first, page="2")

        self.assertEqual(self.visit(third)[0], "third")

    def test_slow_request_keeps_no_ended_login(self):
        _, cookie = self.visit(name="Ann")
        slow = SessionStore(cookie)
        slow["page"] = 2

        SessionStore(cookie).flush()

        self.assertRaises(UpdateError, slow.save)
        slow.cycle_key()
        self.assertEqual(slow.load(), {})

    def test_clearing_the_cache_keeps_logins(self):
        _, cookie = self.visit(name="Ann")

        cache.clear()

        self.assertEqual(self.visit(cookie)[0], "Ann")

    @override_settings(MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"])
    def test_middleware_without_tokens_is_refused(self):
        self.assertRaisesMessage(ImproperlyConfigured, "chinwag.django.SessionMiddleware", SessionStore)


class CacheTests(SimpleTestCase):
    def setUp(self):
        cache.clear()

    def test_concurrent_increments_count_without_a_quorum(self):
        def hit(alias):
            is_first = caches[alias].add("hits", 0)
            caches[alias].incr("hits")
            return is_first

        with partition(), ThreadPoolExecutor(8) as pool:
            firsts = sum(pool.map(hit, ["default", "there"] * 8))

        self.assertEqual((firsts, cache.get("hits")), (2, 16))

    def test_rate_limits_expire_without_a_quorum(self):
        with partition():
            cache.add("hits", 0, 5)
            self.assertEqual((cache.incr("hits"), cache.count("hits", 1)), (1, 1))

            end = time.monotonic() + 60
            while left := list(cache.client.entries("django/cache//")):
                self.assertLess(time.monotonic(), end, left)
                time.sleep(0.1)

    def test_cache_continues_after_losing_its_session(self):
        with partition():
            cache.set("price", "lost")
            # The state of a client that has written at replica 0, and now reaches only replica 1.
            caches["there"].client._inner._session.seen = cache.client._inner._session.seen

            self.assertEqual(caches["there"].get_or_set("price", "new"), "new")

    def test_event_with_unknown_outcome_is_not_retried(self):
        lost = chinwag.SessionLost("session_lost", "the server has crashed", may_take_effect=True)

        with mock.patch("chinwag.Client.add", side_effect=[lost, None]):
            self.assertRaises(chinwag.SessionLost, cache.count, "hits", 1)

    def test_touch_hides_no_concurrent_write(self):
        cache.set_many({"price": "old", "hits": 0})
        cache.incr("hits")

        with partition():
            caches["there"].set("price", "new")
            caches["there"].incr("hits")
            self.assertTrue(cache.touch("price") and cache.touch("hits"))

        self.assertEqual(cache.get_many(["price", "hits"]), {"price": "new", "hits": 2})

    def test_oversized_value_removes_the_old_one(self):
        for size in (1100_000, 3000_000):
            cache.set("page", "old")

            self.assertEqual(cache.set_many({"page": bytes(size)}), ["page"])
            self.assertIsNone(cache.get("page"))

    def test_many_keys_share_their_requests(self):
        rows = {f"row/{number}": number for number in range(1200)}
        blocking = [cache.set_many, cache.get_many, cache.delete_many]
        awaited = [cache.aset_many, cache.aget_many, cache.adelete_many]

        for methods, finish in [(blocking, lambda result: result), (awaited, asyncio.run)]:
            with mock.patch.object(Attempt, "send", autospec=True, side_effect=Attempt.send) as send:
                results = [finish(method(rows)) for method in methods]

            self.assertEqual((results, cache.get_many(rows)), ([[], rows, None], {}))
            # Each method has three parts, and a write can take two requests.
            self.assertLessEqual(send.call_count, 3 * (2 + 1 + 2))

    def test_many_large_values_are_split(self):
        pages = {f"page/{number}": bytes(600_000) for number in range(8)}

        self.assertEqual(cache.set_many({**pages, "huge": bytes(1100_000)}), ["huge"])

        self.assertEqual(cache.get_many([*pages, "huge"]), pages)

    def test_batch_that_the_server_refuses_is_split(self):
        with mock.patch("chinwag.django._cache._REQUEST_BYTES_MAX", 1 << 30):
            self.assertEqual(cache.set_many({"small": 1, "huge": bytes(1100_000), "last": 2}), ["huge"])

        self.assertEqual(cache.get_many(["small", "huge", "last"]), {"small": 1, "last": 2})

    def test_clearing_spares_caches_with_other_prefixes(self):
        def same_key(key, prefix, version):
            return key

        prefixes = ["", "pages", "pages:1", "pages/value"]
        several = [Cache(HERE, {"KEY_PREFIX": prefix, "KEY_FUNCTION": same_key}) for prefix in prefixes]
        for one in several:
            one.set("key", one.key_prefix)
            one.count("key", 60)

        several[1].clear()

        found = [(one.get("key"), one.count("key", 60)) for one in several]
        self.assertEqual(found, [("", 2), (None, 1), ("pages:1", 2), ("pages/value", 2)])

    def test_options_are_accepted_or_refused_with_a_remedy(self):
        Cache(f"{HERE};{THERE}", {"OPTIONS": {"MAX_ENTRIES": 10, "CULL_FREQUENCY": 2, "timeout": 1}})

        for location, options, remedy in [
            (HERE, {"SOCKET_TIMEOUT": 5}, "use 'timeout' in its place"),
            (HERE, {"CONNECTION_POOL_KWARGS": {}}, "remove it"),
            ("redis://localhost:6379/1", {}, 'write it like "http://localhost:8080"'),
        ]:
            self.assertRaisesMessage(ImproperlyConfigured, remedy, Cache, location, {"OPTIONS": options})


call_command("migrate", run_syncdb=True, verbosity=0)
unittest.main(argv=[sys.argv[0], *NAMES])
