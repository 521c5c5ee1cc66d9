"""Runs Django's own tests for backends, and ours for cookies and partitions.

    python test_django.py TESTS PROGRAM DIRECTORY URL URL [NAME...]

TESTS is that directory of Django's source package. DIRECTORY belongs to `chinwag cluster --watch`, and the
URLs to its replicas 0 and 1.
"""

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
from django.http import HttpResponse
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
from chinwag.django import SessionStore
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


urlpatterns = [path("", name)]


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

    def test_unreachable_token_ends_only_its_login(self):
        ann, bob = (self.visit(name=name)[1] for name in ("Ann", "Bob"))

        with partition():
            _, ann = self.visit(ann, name="Anne")
            with there(), self.assertLogs("chinwag.django"):
                self.assertEqual([self.visit(ann), self.visit(bob)], [("nobody", ""), ("Bob", bob)])

        self.assertEqual(self.visit(ann)[0], "nobody")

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
            while left := list(cache.client.entries("django/cache/")):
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


call_command("migrate", run_syncdb=True, verbosity=0)
unittest.main(argv=[sys.argv[0], *NAMES])
