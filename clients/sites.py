"""Runs the example under gunicorn at sites 200 ms apart, with steady traffic and faults.

    python sites.py PROGRAM [SITES...]      needs gunicorn, and the client with Django

`BACKLOG_MB` sets the size of the updates that a returning replica lacks.

Each site has a replica, a shop that knows all servers, and users who stay there. The test checks behaviour,
and only prints the times, as a table. While its replica is up, a shop gets no answer from other servers.
"""

import asyncio
import itertools
import os
import re
import signal
import sys
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from statistics import median_low
from time import monotonic

import aiohttp

from example.start import start_shop
from rig import HOST, SCENARIO_TIMEOUT, Door, Site, until

#: Seconds for a round trip between two sites, usually and on slow links.
ROUND_TRIP, SLOW_ROUND_TRIP = 0.2, 2.0

USERS_PER_SITE = 2

#: Seconds between two requests of a user.
PAUSE = 0.1

#: A fault of the links lasts at least so many seconds, so that the replicas notice it.
FAULT_SECONDS = 5

#: Megabytes that are written while a replica is down.
BACKLOG_MB = int(os.environ.get("BACKLOG_MB", 1))

#: The pages that a user requests, again and again.
TOUR = ["login", "", "buy", "prices", "buy", "coupon", "", "logout", "old cookie"]


class Sites(Site):
    """The cluster of the rig, with a distance between its replicas and a shop beside each."""

    def __init__(self, program, count):
        super().__init__("command line", program, None)
        del self._replicas[count:]
        self.numbers, self.shops = range(count), []
        self._servers, self._roads = {}, {}

    async def start(self, stack):
        await super().start(stack)
        for site in self.numbers:
            others = self._replicas[:site] + self._replicas[site + 1 :]
            self._roads[site] = [Door(stack, replica) for replica in others]
            for door in self._roads[site]:
                door.before_reply = lambda: asyncio.sleep(ROUND_TRIP)
                door.answers_pings = False
            ports = [self._replicas[site]["api_port"], *(door.tcp_port for door in self._roads[site])]
            urls = [f"http://{HOST}:{port}" for port in ports]
            self.shops.append(start_shop(stack, sys.executable, site, urls))
            await self.set_roads(site, "hung")

    async def spawn(self, doors, *command, **options):
        self.set_distance(ROUND_TRIP)
        process = await super().spawn(doors, *command, **options)
        self._servers[self._links.index(doors)] = process, command, options
        return process

    def set_distance(self, round_trip):
        for one, other in itertools.permutations(self.numbers, 2):
            self._links[one][other].delay = round_trip / 2

    async def set_roads(self, site, state):
        """Opens or blocks the way from the shop of a site to the servers of the others."""
        for door in self._roads[site]:
            await door.become(state)

    def distant_requests(self, site):
        return sum(door.requests for door in self._roads[site])

    def cut(self):
        for other in self.numbers[1:]:
            self._links[0][other].state = self._links[other][0].state = "hung"

    async def heal(self, replicas=None):
        await super().heal(replicas or len(self.numbers))

    def freeze(self, site):
        self._servers[site][0].send_signal(signal.SIGSTOP)

    async def stop(self, site, number):
        process = self._servers[site][0]
        process.send_signal(number)
        await process.wait()

    async def start_again(self, site):
        _, command, options = self._servers[site]
        self._replicas[site]["process"] = await self.spawn(self._links[site], *command, **options)
        await self.heal()


@dataclass
class Tally:
    """The experience of one user during one fault."""

    requests: int = 0
    slowest: float = 0
    #: For each page, the times of the requests while the user's own replica was up.
    local_seconds: dict = field(default_factory=lambda: defaultdict(list))
    failures: list = field(default_factory=list)
    #: The pages on which the user was not logged in, because no server could get their last save.
    anonymous: int = 0
    #: The longest time from a request to the next successful response.
    outage: float = 0
    prices: set = field(default_factory=set)
    #: The old cookies that a replica has accepted, because the logout was made at another one.
    early_cookies: list = field(default_factory=list)


class Interrupted(Exception):
    """A request has failed, or was anonymous. The user logs in anew."""


class User:
    """A browser that sends its requests to these shops in turn, and checks the content of each page."""

    def __init__(self, http, shops):
        self.pages, self.tally = 0, Tally()
        self.has_own_replica = True
        #: Whether some of the user's purchases may be out of reach.
        self.is_victim = False
        #: These wake their waiters after each login, and after each purchase.
        self.logins, self.purchases = asyncio.Event(), asyncio.Event()
        self._http, self._shops = http, itertools.cycle(shops)
        self.cookies = self._old_cookies = {}
        self._name, self._waits_since = os.urandom(8).hex(), None
        #: The purchases that have succeeded, and those with an unknown outcome.
        self._apples = self._unsure_apples = 0

    async def run(self):
        while True:
            with suppress(Interrupted):
                await self.tour(TOUR)

    async def tour(self, pages):
        for page in pages:
            await asyncio.sleep(PAUSE)
            await self._visit(page)
            self.pages += 1

    async def _visit(self, page):
        if page == "old cookie":
            if "Hello" in await self.request("", self._old_cookies):
                assert not self.has_own_replica, "a logout was undone"
                self.tally.early_cookies.append(self._old_cookies)
            return

        self._old_cookies = self.cookies
        text = await self.request(page, self.cookies)
        if "Log in with any name" in text:
            assert "site lacks your" in text, "the login form gives no reason"
            self.tally.anonymous += 1
            raise Interrupted

        if page == "login":
            self.logins.set(), self.logins.clear()
        elif page == "buy":
            self._apples += 1
            self.purchases.set(), self.purchases.clear()
        elif page == "prices":
            self.tally.prices.add(text)
        elif page == "":
            apples = int(re.search(r"basket: (\d+)", text)[1])
            assert apples >= self._apples or self.is_victim, "the basket is out of date"
            assert apples <= self._apples + self._unsure_apples, "a purchase has counted twice"

    async def request(self, page, cookies={}):
        csrf = 32 * "a"
        pairs = (cookies | {"csrftoken": csrf}).items()
        headers = {"Cookie": "; ".join(map("=".join, pairs)), "X-CSRFToken": csrf}
        method, form = ("POST", {"name": self._name}) if page in ("login", "buy", "logout") else ("GET", None)
        url, began = next(self._shops) + page, monotonic()
        self._waits_since = self._waits_since or began
        reply = await self._http.request(method, url, data=form, headers=headers, allow_redirects=False)
        text = await reply.text()

        seconds = monotonic() - began
        self.tally.requests += 1
        self.tally.slowest = max(self.tally.slowest, seconds)
        if self.has_own_replica:
            self.tally.local_seconds[page].append(seconds)

        self.cookies = self.cookies | {name: cookie.coded_value for name, cookie in reply.cookies.items()}
        if reply.status not in (200, 302, 429) and "No apple was added" not in text:
            self._unsure_apples += page == "buy"
            self.tally.failures.append(f"{url}: status {reply.status}")
            raise Interrupted
        self.tally.outage = max(self.tally.outage, monotonic() - self._waits_since)
        self._waits_since = None
        return text


class Trial:
    def __init__(self, sites, http):
        self.sites, self.http = sites, http
        self.users_at = [[User(http, [shop]) for _ in range(USERS_PER_SITE)] for shop in sites.shops]
        self.users = list(itertools.chain(*self.users_at))

    async def run(self):
        # The start of the workers is not measured.
        await asyncio.gather(*(user.tour(TOUR) for user in self.users))
        async with asyncio.TaskGroup() as group:
            traffic = [group.create_task(user.run()) for user in self.users]
            faults = self.cut, self.restart, self.crash, self.freeze, self.backlog, self.slow_links
            for step in (self.no_fault, *faults):
                async with asyncio.timeout(2 * SCENARIO_TIMEOUT):
                    await step()
            for task in traffic:
                task.cancel()

    async def no_fault(self):
        async with self.measured("none"):
            traveller = User(self.http, self.sites.shops)
            await traveller.tour(["login", "", "buy", "buy", "", "buy", ""])
            await self.pages()

    async def cut(self):
        visitor = User(self.http, self.sites.shops[:1])

        async def prices_have_expired():
            return len(self.users[0].tally.prices) > 2

        traveller = User(self.http, self.sites.shops[:2])
        await traveller.tour(["login", ""])

        async def purchases_add_up():
            return "basket: 2" in await traveller.request("", traveller.cookies)

        async with self.measured("a site is cut off"):
            self.sites.cut()
            await asyncio.sleep(FAULT_SECONDS)
            await until(prices_have_expired)
            while "twice" not in await visitor.request("coupon"):
                pass

            await traveller.tour(["buy", "buy"])
            assert "lacks your last purchase" in await traveller.request("", traveller.cookies)

            await self.sites.heal()
            await until(purchases_add_up)
            await self.pages()

    async def restart(self):
        """Each replica stops just after a save, and stays down until the users have needed this save."""
        async with self.measured("rolling restart"):
            for site in self.sites.numbers:
                async with self.replica_down(site):
                    await self.users_at[site][0].purchases.wait()
                    await self.sites.stop(site, signal.SIGTERM)
                    await self.pages(4)

    async def crash(self):
        """The worst moment: no other replica has the last save of a user."""
        victims = self.users_at[0]
        async with self.measured("a replica is killed", victims), self.replica_down(0):
            await victims[0].logins.wait()
            self.sites.cut()
            await victims[0].purchases.wait()
            await self.sites.stop(0, signal.SIGKILL)
            await self.pages()

    async def freeze(self):
        """A machine without power refuses no connection: it is silent."""
        async with self.measured("a replica falls silent", self.users_at[1]), self.replica_down(1):
            self.sites.freeze(1)
            await self.pages()
            await self.sites.stop(1, signal.SIGKILL)

    async def backlog(self):
        """Another site fills the cache while a replica is down. Only the return is measured."""
        async with AsyncExitStack() as measurement, self.replica_down(0):
            await self.sites.stop(0, signal.SIGTERM)
            for number in range(10 * BACKLOG_MB):
                page = {"key": f"pages/{number}", "value": os.urandom(50_000).hex()}
                await self.sites.send(1, "update", {"put": page})
            await self.pages()

            await measurement.enter_async_context(self.measured(f"a replica returns, {BACKLOG_MB} MB behind"))

    async def slow_links(self):
        """Comes last, and so also shows that each shop is local again after the other faults."""
        async with self.measured("round trips of 2 s"):
            self.sites.set_distance(SLOW_ROUND_TRIP)
            await asyncio.sleep(FAULT_SECONDS)
            await self.pages()

        # A page that waits for another site can never be this fast.
        for user in self.users:
            for page, seconds in user.tally.local_seconds.items():
                assert median_low(seconds) < SLOW_ROUND_TRIP, f"/{page} waits for another site"

    @asynccontextmanager
    async def replica_down(self, site):
        """Lets a shop use the other sites. Afterwards, it must return to its own replica."""
        await self.sites.set_roads(site, "open")
        for user in self.users_at[site]:
            user.has_own_replica = False
        yield
        await self.sites.start_again(site)

        before = None
        while before != self.sites.distant_requests(site):
            before = self.sites.distant_requests(site)
            await self.pages()
        await self.sites.set_roads(site, "hung")
        for user in self.users_at[site]:
            user.has_own_replica = True

    async def pages(self, count=len(TOUR)):
        """Waits until each user has got so many further pages."""
        goals = {user: user.pages + count for user in self.users}

        async def are_done():
            return all(user.pages >= goal for user, goal in goals.items())

        await until(are_done)

    @asynccontextmanager
    async def measured(self, fault, victims=()):
        """Prints a row of the table. Only the victims may notice the fault, and each only once."""
        for user in self.users:
            user.tally, user.is_victim = Tally(), user in victims
        yield

        tallies = [user.tally for user in self.users]
        requests = sum(tally.requests for tally in tallies)
        failed = sum(len(tally.failures) for tally in tallies)
        anonymous = sum(tally.anonymous for tally in tallies)
        slowest = max(tally.slowest for tally in tallies)
        local = max(max(seconds) for tally in tallies for seconds in tally.local_seconds.values())
        outage = max(tally.outage for tally in tallies)
        times = [f"{time:.2f} s" for time in (slowest, local, outage)]
        print_row(len(self.sites.numbers), fault, requests, failed, anonymous, *times)

        visitor = User(self.http, self.sites.shops)
        for user in self.users:
            allowed = 1 if user in victims else 0
            assert len(user.tally.failures) <= allowed, f"{fault}: {user.tally.failures}"
            assert user.tally.anonymous <= allowed, f"{fault}: a user was anonymous"
            for cookies in user.tally.early_cookies:
                while "Hello" in await visitor.request("", cookies):
                    await asyncio.sleep(PAUSE)


def print_row(*cells):
    print("|", " | ".join(map(str, cells)), "|", flush=True)


async def main(program, *counts):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)

    print_row("Sites", "Fault", "Requests", "Failed", "Anonymous", "Slowest", "Slowest local", "Outage")
    print("|--:|---|--:|--:|--:|--:|--:|--:|")
    for count in counts or (2, 3):
        async with AsyncExitStack() as stack:
            sites = Sites(program, int(count))
            await sites.start(stack)
            # gunicorn can close an idle connection just when a request is on its way.
            connector, no_cookies = aiohttp.TCPConnector(force_close=True), aiohttp.DummyCookieJar()
            async with aiohttp.ClientSession(connector=connector, cookie_jar=no_cookies) as http:
                await Trial(sites, http).run()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
