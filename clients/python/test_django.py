"""Runs Django's own tests for backends, and ours for cookies and partitions.

    python test_django.py TESTS PROGRAM DIRECTORY URL URL [NAME...]

TESTS is that directory of Django's source package. DIRECTORY belongs to `chinwag cluster --watch`, and the
URLs to its replicas 0 and 1. If the variable `QUICK_TESTS` is not empty, slow tests run in a smaller form.
"""

import asyncio
import io
import itertools
import json
import multiprocessing
import os
import pickle
import subprocess
import sys
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime, timedelta
from unittest import mock

import chinwag
import django
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache import cache, caches
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.http import HttpRequest, HttpResponse, JsonResponse, StreamingHttpResponse
from django.test import RequestFactory, SimpleTestCase, TestCase, override_settings
from django.urls import path
from django.utils import timezone

TESTS, PROGRAM, DIRECTORY, HERE, THERE, *NAMES = sys.argv[1:]
BACKEND = "chinwag.django.Cache"
IS_QUICK = bool(os.environ.get("QUICK_TESTS"))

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
from chinwag._members_clock import MembersClock
from chinwag._requests import Attempt
from chinwag._tokens import parse_time
from chinwag._types import ttl_ms
from chinwag.django import Cache, SessionMiddleware, SessionStore
from sessions_tests.tests import SessionTestsMixin


class DjangoSessionTests(SessionTestsMixin, SimpleTestCase):
    backend = SessionStore


# Django skips three tests of `MAX_ENTRIES`, as it does for Redis, because the store evicts nothing.
@override_settings(CACHES=caches_setting_for_tests(settings.CACHES["default"], exclude={"cull", "zero_cull"}))
class DjangoCacheTests(BaseCacheTests, TestCase):
    # These two must touch a value within its life of one second, which a busy machine can miss.
    def test_touch(self):
        with simulated_time() if IS_QUICK else nullcontext():
            super().test_touch()

    def test_forever_timeout(self):
        with simulated_time() if IS_QUICK else nullcontext():
            super().test_forever_timeout()


@contextmanager
def simulated_time():
    """Lets the cache's time pass only while Django's test sleeps. The store keeps its values longer."""

    def sleep(seconds):
        clock.return_value += seconds

    with (
        mock.patch.object(MembersClock, "now", return_value=time.time()) as clock,
        mock.patch("cache.tests.time", sleep=sleep),
        mock.patch("chinwag.django._cache.ttl_ms", lambda seconds: ttl_ms(seconds + 600)),
    ):
        yield


@contextmanager
def worker_ahead(seconds: float) -> Iterator[None]:
    """Sets this machine's time of day wrong."""
    real_time, real_now = time.time, timezone.now
    with (
        mock.patch("time.time", lambda: real_time() + seconds),
        mock.patch("django.utils.timezone.now", lambda: real_now() + timedelta(seconds=seconds)),
    ):
        yield


@contextmanager
def members_ahead(seconds: float) -> Iterator[None]:
    """Lets the backends see a later time at the members. The store does not expire anything meanwhile."""
    real = MembersClock.now
    with mock.patch.object(MembersClock, "now", lambda clock: real(clock) + seconds):
        yield


def wake_from_sleep() -> None:
    """Lets the monotonic clock miss an hour."""
    members_clock().offset -= 3600


def members_clock() -> MembersClock:
    return cache.client._inner._session.servers.clock


def counting_requests() -> mock._patch:
    return mock.patch.object(Attempt, "send", autospec=True, side_effect=Attempt.send)


def name(request):
    if request.GET:
        request.session.update(request.GET.dict())
    return HttpResponse(request.session.get("name", "nobody"))


def contents(request):
    """Reads the session, calls the method that the parameter `call` names, and shows all data."""
    request.session.get("name")
    if call := request.GET.get("call"):
        getattr(request.session, call)()
    for name, value in json.loads(request.GET.get("update", "{}")).items():
        request.session[name] = value
    return JsonResponse(dict(request.session))


def forget(request):
    response = name(request)
    response.delete_cookie("sessionid")
    return response


def news(request: HttpRequest) -> HttpResponse:
    """Uses the session as the parameter `do` says, and invites all caches to store the page."""
    action = request.GET["do"]
    if action == "stream":
        return StreamingHttpResponse(request.session.get("name", "") for _ in range(1))

    if action == "read":
        request.session.get("name")
    elif action == "write":
        request.session["last"] = "news"
    elif action == "logout":
        request.session.flush()
    directives = 'Public, max-age=60, s-maxage=600, private="a,b"'
    return HttpResponse(headers={"Cache-Control": directives, "CDN-Cache-Control": "max-age=600"})


urlpatterns = [path("", name), path("contents", contents), path("forget", forget), path("news", news)]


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


@contextmanager
def failing_reads(*codes):
    """Lets the next reads fail with these codes, and later ones succeed."""
    errors = [chinwag.Unavailable(code, "") for code in codes]
    outcomes = itertools.chain(errors, itertools.repeat(mock.DEFAULT))
    with mock.patch("chinwag.Client.read", wraps=cache.client.with_session("").read, side_effect=outcomes):
        yield


def exchange():
    for source, target in [(HERE, THERE), (THERE, HERE)]:
        writer = chinwag.Client(source)
        writer.delete("none")
        chinwag.Client(target, session=writer.session).lookup("none")


def wait_until(condition):
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end, "the condition did not become true"
        time.sleep(0.1)


def hit(alias, calls=1):
    """Counts as django-axes does."""
    for _ in range(calls):
        if not caches[alias].add("hits", 1):
            caches[alias].incr("hits")
            caches[alias].touch("hits")


def hits():
    exchange()
    return [caches[alias].get("hits") for alias in ("default", "there")]


class SessionTests(SimpleTestCase):
    def visit(self, cookie="", **changes):
        """Returns the name in a session, and the new cookie."""
        self.client.cookies["sessionid"] = cookie
        response = self.client.get("/", changes)
        self.assertEqual(response.status_code, 200)
        return response.text, self.client.cookies["sessionid"].value

    def change(self, cookie, call="", method="GET", **update):
        """Calls a method of a session and changes its data. Returns the data, and the new cookie."""
        self.client.cookies["sessionid"] = cookie
        query = {"call": call, "update": json.dumps(update)}
        response = self.client.generic(method, "/contents", query_params=query)
        return response.json(), self.client.cookies["sessionid"].value

    def caching(self, cookie: str, action: str) -> tuple[str | None, str | None]:
        """Returns the headers of the page `news` for all caches, and for a CDN."""
        self.client.cookies.clear()
        if cookie:
            self.client.cookies["sessionid"] = cookie
        response = self.client.get("/news", {"do": action})
        return response.get("Cache-Control"), response.get("CDN-Cache-Control")

    def test_page_reads_its_session_once_and_again_to_save_it(self) -> None:
        """The second read notices a logout. A write with a time to live takes two requests."""
        _, ann = self.visit(name="Ann")
        counts = []

        for cookie, changes in [("", {}), (ann, {}), (ann, {"name": "Anne"})]:
            with counting_requests() as send:
                self.visit(cookie, **changes)
            counts.append(send.call_count)

        self.assertEqual(counts, [0, 1, 1 + 1 + 2])

    def test_response_with_cookie_or_data_is_private(self) -> None:
        _, ann = self.visit(name="Ann")

        for cookie, action in [("", "write"), (ann, "read"), (ann, "write"), (ann, "logout")]:
            self.assertEqual(self.caching(cookie, action), ("private, max-age=60", None), action)
        self.assertEqual(self.caching(ann, "stream"), ("private", None))

    def test_response_without_a_session_stays_public(self) -> None:
        _, ann = self.visit(name="Ann")

        for cookie, action in [("", "read"), (ann, "nothing")]:
            self.assertEqual(self.caching(cookie, action)[1], "max-age=600", action)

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
                self.client.cookies["sessionid"] = ann
                for response in (self.client.head("/"), self.client.options("/")):
                    self.assertEqual((response.cookies, response["Vary"]), ({}, "Cookie"))
                with override_settings(SESSION_SAVE_EVERY_REQUEST=True):
                    self.assertEqual(self.client.get("/no-such-page").cookies, {})
                self.assertEqual(self.client.get("/forget").cookies["sessionid"].value, "")

        with there():
            self.assertEqual(self.change(ann)[0], {"name": "Anne", "basket": ["apple"]})

    def test_suspended_session_returns_as_a_whole(self):
        ann = {"name": "Ann", "_session_expiry": 3_000_000}

        with partition():
            _, cookie = self.change("", **ann)
            with there(), self.assertLogs("chinwag.django"):
                _, both = self.change(cookie, "save")
                self.assertNotEqual(both, cookie)
                _, both = self.change(both, name="Bob", page=1)
                self.assertEqual(self.client.cookies["sessionid"]["max-age"], "")
                self.assertEqual(self.change(both), ({"name": "Bob", "page": 1}, both))
            self.assertEqual(self.change(both, method="POST"), (ann, cookie))

        with there():
            self.assertEqual(self.change(both), (ann, cookie))
        self.assertEqual(self.client.cookies["sessionid"]["max-age"], 3_000_000)

    def test_only_page_views_keep_a_suspended_session(self):
        with partition():
            posted, deleted = (self.visit(name="Ann")[1] for _ in range(2))
            with there(), self.assertLogs("chinwag.django"):
                self.assertEqual(self.change(posted, method="POST"), ({}, ""))
                _, both = self.change(deleted, page=1)
                _, stand_in = self.change(both, method="DELETE")

        found = [self.change(cookie)[0] for cookie in (posted, deleted, both, stand_in)]
        self.assertEqual(found, [{}, {}, {}, {"page": 1}])

    def test_logout_or_new_key_ends_a_suspended_session(self):
        calls = ["create", "flush", "cycle_key", "clear", "delete"]

        with partition():
            old = [self.change("", name="Ann", basket=["apple"])[1] for _ in calls]
            with there(), self.assertLogs("chinwag.django"):
                # `create` changes the key only if there is one.
                old[0] = self.change(old[0], "create")[1]
                new = [self.change(cookie, call, name="Bob")[1] for cookie, call in zip(old, calls)]

        self.assertEqual([self.change(cookie)[0] for cookie in old + new], [{}] * 5 + [{"name": "Bob"}] * 5)

    def cookie_with_stand_in(self):
        _, cookie = self.visit(name="Ann")
        with failing_reads("session_lost"), self.assertLogs("chinwag.django"):
            return self.visit(cookie, name="Bob")[1]

    def test_suspended_stand_in_is_replaced_by_a_page_view(self):
        both = self.cookie_with_stand_in()

        with failing_reads("session_lost", "invalid_request"), self.assertLogs("chinwag.django"):
            data, cookie = self.change(both, page=1)

        self.assertEqual((data, self.visit(cookie)[0]), ({"page": 1}, "Ann"))

    def test_calls_for_other_sessions_keep_a_suspended_one(self):
        both, other = self.cookie_with_stand_in(), self.visit(name="Eve")[1].split(":")[0]
        session = SessionStore(both)

        with failing_reads("session_lost"), self.assertLogs("chinwag.django"):
            self.assertTrue(session.exists(other))
            session.delete(other)

        with override_settings(SESSION_EXPIRE_AT_BROWSER_CLOSE=True):
            self.assertEqual((self.visit(both)[0], self.client.cookies["sessionid"]["max-age"]), ("Ann", ""))

    def test_logout_ends_the_stand_in_too(self):
        posted, deleted = (self.cookie_with_stand_in() for _ in range(2))

        with failing_reads("session_lost", "session_lost"), self.assertLogs("chinwag.django"):
            self.change(posted, method="POST")
        SessionStore(deleted).delete()

        for cookie in (posted, deleted):
            self.assertEqual([SessionStore().exists(key) for key in cookie.split(":")[0:4:2]], [False] * 2)

    def test_request_that_fails_ends_no_suspended_session(self):
        both = self.cookie_with_stand_in()
        hanging_writes = mock.patch("chinwag.Client.batch", side_effect=chinwag.Unavailable("timeout", ""))
        self.client.raise_request_exception = False

        with self.assertLogs("chinwag.django"):
            with failing_reads("session_lost", "timeout"):
                unread = self.client.post("/")
            with failing_reads("session_lost"), hanging_writes:
                unwritten = self.client.post("/")

        self.assertEqual([(one.status_code, one.cookies) for one in (unread, unwritten)], [(500, {})] * 2)
        self.assertEqual(self.visit(both)[0], "Ann")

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

    def test_session_is_ended_by_its_key_at_a_site_that_lacks_it(self):
        def delete_after_a_read(session):
            session.get("name")
            session.delete()

        endings = [SessionStore.flush, SessionStore.clear, SessionStore.cycle_key, delete_after_a_read]
        with partition():
            cookies = [self.visit(name="Ann")[1] for _ in [*endings, "untouched"]]
            with there():
                for end, cookie in zip(endings, cookies, strict=False):
                    end(SessionStore(cookie.split(":")[0]))
                SessionStore(cookies[-1].split(":")[0]).save()

        self.assertEqual([self.visit(cookie)[0] for cookie in cookies], ["nobody"] * 4 + ["Ann"])

    def test_session_that_is_opened_again_keeps_its_token(self):
        def reopen(request):
            request.session = SessionStore(request.session.session_key)
            return name(request)

        both = {"BACKEND": BACKEND, "LOCATION": [THERE, HERE]}
        with partition():
            _, cookie = self.visit(name="Ann")
            with override_settings(CACHES={"default": both}):
                response = SessionMiddleware(reopen)(
                    RequestFactory().get("/", HTTP_COOKIE=f"sessionid={cookie}")
                )

        self.assertEqual(response.content, b"Ann")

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


class ClockTests(SimpleTestCase):
    def setUp(self) -> None:
        cache.clear()

    def saved_session(self, expiry: int | timedelta | datetime) -> str:
        session = SessionStore()
        session.set_expiry(expiry)
        session["name"] = "Ann"
        session.save()
        return session.session_key

    def fill_cache(self) -> None:
        """Lets four keys have the value 1 for ten minutes, each by another method."""
        cache.set("set", 1, 600)
        cache.add("added", 1, 600)
        cache.set_many({"touched": 1}, None)
        cache.touch("touched", 600)
        cache.add("counted", 0, 600)
        cache.incr("counted")

    def assert_lasts_ten_minutes(self, *session_keys: str) -> None:
        def read() -> list[object]:
            values = cache.get_many(["set", "added", "touched", "counted"]).values()
            return [*values, *filter(None, (SessionStore(key).get("name") for key in session_keys))]

        with members_ahead(500):
            self.assertEqual(read(), [1] * 4 + ["Ann"] * len(session_keys))
        with members_ahead(601):
            self.assertEqual(read(), [])

    def test_wrong_worker_ends_nothing_early_or_late(self) -> None:
        self.fill_cache()
        key = self.saved_session(600)

        for error in (7200, -7200):
            with worker_ahead(error):
                self.assertFalse(cache.add("added", 2))
                self.assert_lasts_ten_minutes(key)

    def test_wrong_worker_sets_right_deadlines(self) -> None:
        for error in (7200, -7200):
            cache.clear()
            expiries = [600, timedelta(minutes=10), datetime.now(UTC) + timedelta(minutes=10)]

            with worker_ahead(error):
                self.fill_cache()
                keys = [self.saved_session(expiry) for expiry in expiries]

            self.assert_lasts_ten_minutes(*keys)

    async def test_wrong_worker_reports_the_right_expiry(self) -> None:
        session, expected = SessionStore(), datetime.now(UTC) + timedelta(minutes=10)

        with worker_ahead(7200):
            await session.aset_expiry(timedelta(minutes=10))
            age, dates = await session.aget_expiry_age(), [await session.aget_expiry_date()]
            dates.append(await session.aget_expiry_date(expiry=600))

        self.assertAlmostEqual(age, 600, delta=60)
        for date in dates:
            self.assertAlmostEqual(date, expected, delta=timedelta(minutes=1))

    def test_worker_that_has_slept_sets_right_deadlines(self) -> None:
        cache.set_many({"touched": 1, "counted": 0}, 600)
        keys = []

        for write in [
            lambda: cache.set("set", 1, 600),
            lambda: cache.add("added", 1, 600),
            lambda: cache.touch("touched", 600),
            lambda: cache.incr("counted"),
            lambda: keys.append(self.saved_session(600)),
            lambda: keys.append(self.saved_session(timedelta(minutes=10))),
        ]:
            wake_from_sleep()
            write()

        self.assert_lasts_ten_minutes(*keys)

    def test_worker_that_has_slept_reads_nothing_expired(self) -> None:
        cache.set("code", 1, 600)
        wake_from_sleep()

        with members_ahead(601):
            self.assertIsNone(cache.get("code"))

    def test_worker_that_has_slept_prolongs_a_session_fully(self) -> None:
        session = SessionStore(self.saved_session(60))
        wake_from_sleep()

        session.set_expiry(timedelta(minutes=10))

        self.assertAlmostEqual(session.get_expiry_age(), 600, delta=60)

    def test_wrong_worker_leaves_a_lasting_tombstone(self) -> None:
        cache.set("code", 1, 600)

        with partition(), worker_ahead(-7200):
            cache.delete("code")
            caches["there"].touch("code", 600)

        self.assertIsNone(cache.get("code"))

    def test_timeout_of_zero_ends_for_a_member_that_is_behind(self) -> None:
        with simulated_time():
            cache.set("code", 1, 0)

            with mock.patch.object(MembersClock, "now", return_value=members_clock().now() - 1.9):
                self.assertIsNone(cache.get("code"))

    def test_tokens_without_a_time_are_an_error(self) -> None:
        new = Cache(HERE, {"OPTIONS": {"timeout": 62}})

        with mock.patch("chinwag._members_clock.parse_time", return_value=(0, False)):
            self.assertRaisesMessage(chinwag.Error, "no session token with a time", new.get, "price")

    def test_new_worker_asks_before_its_first_write(self) -> None:
        new = Cache(HERE, {"OPTIONS": {"timeout": 61}})

        with worker_ahead(-7200):
            new.set("price", 1, 600)

        self.assertEqual(new.get("price"), 1)

    def test_own_clock_of_a_gateway_ends_nothing(self) -> None:
        cache.set("price", 1, 600)
        errors = iter([7200])

        def parse(token: str) -> tuple[float, bool]:
            issued, is_for_update = parse_time(token)
            return issued + next(errors, 0), is_for_update

        with mock.patch("chinwag._members_clock.parse_time", parse):
            self.assertEqual(cache.get("price"), 1)

    def test_time_costs_no_request(self) -> None:
        _, key = cache.set("price", 1), self.saved_session(timedelta(minutes=10))
        session = SessionStore(key)
        calls = [lambda: cache.get("price"), lambda: cache.set("price", 2), session.get_expiry_age]

        with worker_ahead(7200), counting_requests() as send:
            for call in calls:
                call()

        self.assertEqual(send.call_count, 1 + 2 + 1)

    def test_slow_or_overtaken_response_sets_no_clock_back(self) -> None:
        # These tokens have a timeline and a period, and then the times 5,000 and 9,000 ms.
        early, late = (f"cwf5{'00' * 32}ff0181020a{ms}0300" for ms in ("8827", "a846"))
        clock = MembersClock()

        clock.on_token(late, sent_at=2, arrived_at=2, had_tokens=True)
        clock.on_token(late, sent_at=2, arrived_at=60, had_tokens=True)
        clock.on_token(early, sent_at=1, arrived_at=61, had_tokens=True)

        self.assertEqual((clock.offset, clock.is_in_doubt), (7, False))

    def test_clock_follows_a_drift_and_a_step_back(self) -> None:
        # These tokens have the time 9,000 ms, and only the second one is for an update.
        of_query, for_update = (f"cw{flags}{'00' * 32}a8460300" for flags in ("45", "c5"))
        clock, offsets = MembersClock(), []

        for token, sent_at, arrived_at in [(for_update, 2, 2), (of_query, 2.5, 2.5), (for_update, 5, 6)]:
            clock.on_token(token, sent_at, arrived_at, had_tokens=True)
            offsets.append(round(clock.offset, 2))

        self.assertEqual(offsets, [7, 6.51, 3])


class CacheTests(SimpleTestCase):
    def setUp(self):
        cache.clear()
        exchange()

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
            while (left := list(cache.client.keys("django/cache//"))) != ["django/cache//mark"]:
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

    def test_latest_of_concurrent_values_wins(self) -> None:
        with partition():
            caches["there"].set("price", "old")
            cache.set("price", "new")

        self.assertEqual([caches[alias].get("price") for alias in ("default", "there")], ["new", "new"])

    def test_touch_hides_no_concurrent_write(self):
        cache.set_many({"price": "old", "hits": 0})
        cache.incr("hits")

        with partition():
            caches["there"].set("price", "new")
            caches["there"].incr("hits")
            self.assertTrue(cache.touch("price") and cache.touch("hits"))

        self.assertEqual(cache.get_many(["price", "hits"]), {"price": "new", "hits": 2})

    def test_touches_of_threads_lose_no_increment(self):
        calls = 8 if IS_QUICK else 20
        cache.set("hits", 0)
        exchange()

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(hit, ["default", "there"] * 3, [calls] * 6))

        self.assertEqual(hits(), [6 * calls] * 2)

    def test_touches_of_forks_lose_no_increment(self):
        hit("default", 2)
        exchange()
        hit("there")

        with multiprocessing.get_context("fork").Pool(4) as pool:
            pool.starmap(hit, [("default", 10), ("there", 10)] * 2)

        self.assertEqual(hits(), [43, 43])

    def test_touches_in_a_partition_lose_no_increment(self):
        hit("default", 3)

        with partition():
            hit("default", 4)
            hit("there", 3)
            asyncio.run(caches["there"].adecr("hits", 20))
            asyncio.run(caches["there"].atouch("hits"))

        self.assertEqual(hits(), [-10, -10])
        hit("there")
        self.assertEqual(hits(), [-9, -9])

    def test_counters_added_in_a_partition_are_merged(self):
        with partition():
            for alias in ("default", "there"):
                caches[alias].add("hits", 0)
                hit(alias, 4)

        self.assertEqual(hits(), [8, 8])

    def test_reset_keeps_only_concurrent_increments(self):
        for reset in (lambda: cache.set("hits", 0), lambda: cache.delete("hits") and cache.add("hits", 0)):
            cache.set("hits", 0)
            exchange()
            hit("there", 5)

            with partition():
                reset()
                hit("default", 2)
                caches["there"].incr("hits")
            with partition():
                hit("default")
                hit("there")

            self.assertEqual(hits(), [5, 5])

    def test_touch_undoes_no_deletion(self):
        for delete in (cache.delete, lambda key: cache.delete_many([key])):
            hit("default", 5)

            with partition():
                delete("hits")
                hit("there", 2)

            self.assertEqual(
                (hits(), cache.touch("hits"), cache.delete("hits")), ([None, None], False, False)
            )

    def test_touch_undoes_no_clear(self) -> None:
        for is_first_clear in (True, False):
            if is_first_clear:
                cache.client.delete_prefix("django/cache//")
            hit("default", 5)

            with partition():
                cache.clear()
                hit("there", 2)

            self.assertEqual((hits(), cache.touch("hits"), cache.delete("hits")), ([None] * 2, False, False))
            hit("default", 3)
            self.assertEqual(hits(), [3, 3])

    def test_touch_undoes_neither_of_two_clears(self) -> None:
        with partition():
            for alias in ("default", "there"):
                caches[alias].clear()
                caches[alias].set_many({f"touched/{alias}": 1, f"set/{alias}": 1})
                caches[alias].touch(f"touched/{alias}")
        cache.touch("set/there")
        exchange()

        keys = ["touched/default", "touched/there", "set/default", "set/there"]
        found = [list(caches[alias].get_many(keys)) for alias in ("default", "there")]
        self.assertEqual(found, [["set/default", "set/there"]] * 2)

    def test_value_after_a_clear_gets_no_cleared_increments(self) -> None:
        hit("default", 5)

        with partition():
            cache.clear()
            hit("default", 2)
            hit("there", 3)

        self.assertEqual(hits(), [2, 2])

    def test_full_read_knows_the_marks(self) -> None:
        keys = ["cleared", "kept", *map(str, range(498))]
        cache.set("cleared", 1)
        with counting_requests() as send:
            cache.get_many(keys)

        with partition():
            cache.clear()
            caches["there"].touch("cleared")
            cache.set("kept", 1)
            cache.touch("kept")

        self.assertEqual((send.call_count, cache.get_many(keys)), (1, {"kept": 1}))

    def test_workers_without_marks_share_the_cache(self) -> None:
        key = "django/cache//value/:1:price"
        cache.set("price", 1)
        cache.touch("price")

        # Such a worker reads and writes only the two first parts of a record, and its `clear` leaves no mark.
        stream = io.BytesIO(cache.client.get(key))
        value, history = pickle.load(stream), pickle.load(stream)
        cache.client.put(key, pickle.dumps(value) + pickle.dumps(history))
        before = cache.get("price")
        with partition():
            cache.client.delete_prefix("django/cache//")
            caches["there"].touch("price")

        self.assertEqual((len(value), len(history), before, cache.get("price")), (4, 5, 1, None))

    def test_deleted_increments_stay_deleted_and_others_count(self):
        hit("default", 5)
        hit("there", 5)

        with partition():
            cache.delete("hits")
            hit("default", 2)
            hit("there", 3)
        self.assertEqual(hits(), [5, 5])

        with partition():
            for alias in ("there", "default"):
                hit(alias, 4)
                caches[alias].delete("hits")
                caches[alias].add("hits", 0)
                hit(alias, 2)
        self.assertEqual(hits(), [4, 4])

    def test_deletion_spares_a_counter_that_it_has_not_seen(self):
        with partition():
            hit("there")
            hit("default")
            cache.delete("hits")
            hit("there", 9)

        self.assertEqual(hits(), [10, 10])

    def test_deleted_values_do_not_return_after_their_successor(self):
        cache.set_many({"hits": 5, "price": "old"})

        with partition():
            cache.set("price", "new")
            cache.delete_many(["hits", "price"])
            cache.add("hits", 1, 2)
            self.assertTrue(caches["there"].touch("hits") and caches["there"].touch("price"))
        cache.set("timer", 0, 2)
        wait_until(lambda: not cache.client.get("django/cache//value/:1:timer"))

        self.assertEqual(cache.get_many(["hits", "price"]), {})

    def test_many_deletions_do_not_grow_an_entry(self):
        def size_after(deletions):
            for _ in range(deletions):
                self.assertTrue(cache.add("lock", 1) and cache.delete("lock"))
            return len(cache.client.get("django/cache//value/:1:lock"))

        with mock.patch("chinwag.django._entry._DELETED_MAX", 4):
            self.assertEqual(size_after(5), size_after(10))

    def test_value_is_added_after_a_deletion_by_a_clock_that_is_behind(self):
        with members_ahead(60):
            cache.set("hits", 5)
            cache.delete("hits")

        for _ in range(2):
            self.assertEqual(
                (cache.add("hits", 1), cache.incr("hits"), cache.delete("hits")), (True, 2, True)
            )

    def test_reads_write_nothing(self):
        hit("default")
        with partition():
            hit("default")
            hit("there")

        with mock.patch("chinwag.Client.batch") as batch:
            self.assertEqual((hits(), cache.get_many(["hits"])), ([3, 3], {"hits": 3}))

        batch.assert_not_called()

    def test_increments_last_as_long_as_a_concurrent_touch(self):
        cache.set_many({"hits": 0, "touched": 0}, 8)

        with partition():
            for key in ("hits", "touched"):
                cache.touch(key, 300)
                caches["there"].incr(key)
            caches["there"].touch("touched", 8)
            caches["there"].set("timer", 0, 8)
        before = [cache.incr("hits"), cache.incr("touched")]
        wait_until(lambda: not cache.client.get("django/cache//value/:1:timer"))

        self.assertEqual([before, [cache.get("hits"), cache.get("touched")]], [[2, 2], [2, 2]])

    def test_new_writers_do_not_grow_an_entry(self):
        def size_after(calls, *, touches):
            for _ in range(calls):
                with mock.patch("chinwag.django._cache.process", object):
                    cache.incr("hits")
            if touches:
                cache.touch("hits", None)
            return len(repr(list(cache.client.entries("django/cache//"))))

        cache.set("hits", 0, None)
        with mock.patch("chinwag.django._entry.RUNS_MAX", 8):
            for touches in (False, True):
                sizes = [size_after(calls, touches=touches) for calls in (10, 40)]
                self.assertLess(sizes[1], 1.5 * sizes[0])
            with partition():
                hit("default", 4)
                hit("there", 3)

            self.assertEqual(hits(), [107, 107])

    def test_touch_reads_again_after_a_refusal(self):
        hit("default", 2)
        outcomes = [chinwag.Error("invalid_operation", "the context is too old"), mock.DEFAULT]

        with mock.patch("chinwag.Client.batch", wraps=cache.client.batch, side_effect=outcomes):
            self.assertTrue(cache.touch("hits"))

        self.assertEqual(hits(), [2, 2])

    def test_deletion_resets_a_rate_limit(self):
        for key in ("one", "many"):
            cache.count(key, 60)
        exchange()

        results = [caches["there"].delete("one"), caches["there"].delete("one")]
        caches["there"].delete_many(["many"])
        exchange()

        self.assertEqual((results, cache.count("one", 60), cache.count("many", 60)), ([True, False], 1, 1))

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
            with counting_requests() as send:
                results = [finish(method(rows)) for method in methods]

            self.assertEqual((results, cache.get_many(rows)), ([[], rows, None], {}))
            # The read has three parts and each write five, of up to two requests. A deletion also reads.
            self.assertLessEqual(send.call_count, 5 * 2 + 3 + 5 * 3)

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

        prefixes = ["", "pages", "pages:1", "pages/value", "pages/mark"]
        several = [Cache(HERE, {"KEY_PREFIX": prefix, "KEY_FUNCTION": same_key}) for prefix in prefixes]
        for one in several:
            one.set("key", one.key_prefix)
            one.touch("key")
            one.count("key", 60)

        several[1].clear()

        found = [(one.get("key"), one.count("key", 60)) for one in several]
        self.assertEqual(found, [("", 2), (None, 1), ("pages:1", 2), ("pages/value", 2), ("pages/mark", 2)])

    def test_options_are_accepted_or_refused_with_a_remedy(self):
        Cache(f"{HERE};{THERE}", {"OPTIONS": {"MAX_ENTRIES": 10, "CULL_FREQUENCY": 2, "timeout": 1}})

        for location, options, remedy in [
            (HERE, {"SOCKET_TIMEOUT": 5}, "use 'timeout' in its place"),
            (HERE, {"CONNECTION_POOL_KWARGS": {}}, "remove it"),
            ("redis://localhost:6379/1", {}, 'write it like "http://localhost:8080"'),
        ]:
            self.assertRaisesMessage(ImproperlyConfigured, remedy, Cache, location, {"OPTIONS": options})

    def test_settings_for_redis_are_refused_at_the_start(self):
        pages = {**settings.CACHES["default"], "REVERSE_KEY_FUNCTION": "reverse"}

        for wrong, remedy in [
            ({"DJANGO_REDIS_IGNORE_EXCEPTIONS": True}, "catch `chinwag.Error`"),
            ({"SESSION_ENGINE": "django.contrib.sessions.backends.cache"}, 'use "chinwag.django"'),
            ({"CACHES": {**settings.CACHES, "pages": pages}}, "remove its REVERSE_KEY_FUNCTION"),
        ]:
            with override_settings(**wrong):
                self.assertRaisesMessage(ImproperlyConfigured, remedy, SessionMiddleware, name)


call_command("migrate", run_syncdb=True, verbosity=0)
unittest.main(argv=[sys.argv[0], *NAMES])
