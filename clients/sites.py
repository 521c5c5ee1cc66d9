"""Runs the example under gunicorn at sites 200 ms apart, with steady traffic and faults.

    python sites.py PROGRAM [SITES...]      needs gunicorn, and the client with Django

Each site has a replica, a shop that knows all servers, and users who stay there. The test checks behaviour,
and only prints the times, as a table.
"""

import asyncio
import itertools
import re
import signal
import sys
from collections import defaultdict
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from time import monotonic

import aiohttp
from example.start import start_shop
from rig import HOST, PATIENCE, Door, Site, until

#: Seconds for a round trip between two sites, usually and on slow links.
ROUND_TRIP, SLOW_ROUND_TRIP = 0.2, 2.0

USERS_PER_SITE = 2

#: Seconds between two requests of a user.
PAUSE = 0.1

#: A fault of the links lasts at least so many seconds, so that the replicas notice it.
FAULT_SECONDS = 5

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

    def signal(self, site, number):
        self._servers[site][0].send_signal(number)

    async def start_again(self, site):
        process, command, options = self._servers[site]
        await process.wait()
        await self.spawn(self._links[site], *command, **options)
        await self.heal()


@dataclass
class Tally:
    """The experience of one user during one fault."""

    seconds: dict = field(default_factory=lambda: defaultdict(list))
    failures: list = field(default_factory=list)
    ended_logins: int = 0
    #: The longest time from a request to the next successful response.
    outage: float = 0
    prices: set = field(default_factory=set)


class Interrupted(Exception):
    """A request has failed, or the login has ended. The user begins again."""


class User:
    """A browser that sends its requests to these shops in turn, and checks the content of each page."""

    def __init__(self, http, shops):
        self.tours, self.tally = 0, Tally()
        #: These wake their waiters after each login, and after each purchase.
        self.logins, self.purchases = asyncio.Event(), asyncio.Event()
        self._http, self._shops = http, itertools.cycle(shops)
        self._cookie = self._old_cookie = ""
        self._apples, self._waits_since = 0, None

    async def run(self):
        while True:
            try:
                await self.tour(TOUR)
            except Interrupted:
                pass

    async def tour(self, pages):
        for page in pages:
            await asyncio.sleep(PAUSE)
            await self._visit(page)
        self.tours += 1

    async def _visit(self, page):
        if page == "old cookie":
            assert "Hello" not in await self.request("", self._old_cookie), "a logout was undone"
            return

        self._old_cookie = self._cookie
        text = await self.request(page, self._cookie)
        if page == "login":
            self._apples = 0
            self.logins.set(), self.logins.clear()
        elif page == "buy":
            self._apples += 1
            self.purchases.set(), self.purchases.clear()
        elif page == "prices":
            self.tally.prices.add(text)
        elif page == "" and "Hello" in text:
            assert re.search(r"basket: (\d+)", text)[1] == str(self._apples), "the basket is out of date"
        elif page == "":
            self.tally.ended_logins += 1
            raise Interrupted

    async def request(self, page, cookie=""):
        csrf = 32 * "a"
        headers = {"Cookie": f"csrftoken={csrf}; sessionid={cookie}", "X-CSRFToken": csrf}
        method, form = ("POST", {"name": "Ann"}) if page in ("login", "buy", "logout") else ("GET", None)
        url, began = next(self._shops) + page, monotonic()
        self._waits_since = self._waits_since or began
        reply = await self._http.request(method, url, data=form, headers=headers, allow_redirects=False)
        text = await reply.text()

        self.tally.seconds[page].append(monotonic() - began)
        if "sessionid" in reply.cookies:
            self._cookie = reply.cookies["sessionid"].coded_value
        if reply.status not in (200, 302, 429):
            self.tally.failures.append(f"{url}: status {reply.status}")
            raise Interrupted
        self.tally.outage = max(self.tally.outage, monotonic() - self._waits_since)
        self._waits_since = None
        return text


class Trial:
    def __init__(self, sites, http):
        self.sites, self.http = sites, http
        self.users = [User(http, [shop]) for shop in sites.shops for _ in range(USERS_PER_SITE)]

    async def run(self):
        await asyncio.gather(*(user.request("prices") for user in self.users))
        async with asyncio.TaskGroup() as group:
            traffic = [group.create_task(user.run()) for user in self.users]
            for step in (self.no_fault, self.cut, self.slow_links, self.restart, self.crash, self.freeze):
                async with asyncio.timeout(2 * PATIENCE):
                    await step()
            for task in traffic:
                task.cancel()

    async def no_fault(self):
        async with self.measured("none"):
            traveller = User(self.http, self.sites.shops)
            await traveller.tour(["login", "", "buy", "buy", "", "buy", ""])

    async def cut(self):
        visitor = User(self.http, self.sites.shops[:1])

        async def prices_have_expired():
            return len(self.users[0].tally.prices) > 2

        async with self.measured("a site is cut off"):
            self.sites.cut()
            await asyncio.sleep(FAULT_SECONDS)
            await until(prices_have_expired)
            while "twice" not in await visitor.request("coupon"):
                pass
            await self.sites.heal()

    async def slow_links(self):
        async with self.measured("round trips of 2 s"):
            self.sites.set_distance(SLOW_ROUND_TRIP)
            await asyncio.sleep(FAULT_SECONDS)

        # A page that waits for another site can never be this fast.
        for user in self.users:
            for page, seconds in user.tally.seconds.items():
                assert min(seconds) < SLOW_ROUND_TRIP, f"/{page} waits for another site"
        self.sites.set_distance(ROUND_TRIP)
        await self.sites.heal()

    async def restart(self):
        async with self.measured("rolling restart"):
            for site in self.sites.numbers:
                async with self.replica_down(site):
                    self.sites.signal(site, signal.SIGTERM)

    async def crash(self):
        """The worst moment: no other replica has the last save of a user."""
        async with self.measured("a replica is killed", victim=0), self.replica_down(0):
            await self.users[0].logins.wait()
            self.sites.cut()
            await self.users[0].purchases.wait()
            self.sites.signal(0, signal.SIGKILL)
            await self.tours()

    async def freeze(self):
        """A machine without power refuses no connection: it is silent."""
        async with self.measured("a replica falls silent", victim=1), self.replica_down(1):
            self.sites.signal(1, signal.SIGSTOP)
            await self.tours()
            self.sites.signal(1, signal.SIGKILL)

    @asynccontextmanager
    async def replica_down(self, site):
        """Lets a shop use the other sites. Afterwards, it must return to its own replica."""
        await self.sites.set_roads(site, "open")
        yield
        await self.sites.start_again(site)

        before = None
        while before != self.sites.distant_requests(site):
            before = self.sites.distant_requests(site)
            await self.tours()
        await self.sites.set_roads(site, "hung")

    async def tours(self):
        """Waits until each user has begun and completed a tour."""
        goals = {user: user.tours + 2 for user in self.users}

        async def are_done():
            return all(user.tours >= goal for user, goal in goals.items())

        await until(are_done)

    @asynccontextmanager
    async def measured(self, fault, victim=None):
        """Prints a row of the table. Only the users at the site `victim` may notice the fault."""
        for user in self.users:
            user.tally = Tally()
        yield
        await self.tours()

        tallies = [user.tally for user in self.users]
        seconds = [one for tally in tallies for page in tally.seconds.values() for one in page]
        failed = sum(len(tally.failures) for tally in tallies)
        ended = sum(tally.ended_logins for tally in tallies)
        times = [f"{time:.2f} s" for time in (max(seconds), max(tally.outage for tally in tallies))]
        print_row(len(self.sites.numbers), fault, len(seconds), failed, ended, *times)

        for number, tally in enumerate(tallies):
            allowed = 1 if number // USERS_PER_SITE == victim else 0
            assert len(tally.failures) <= allowed, f"{fault}: {tally.failures}"
            assert tally.ended_logins <= allowed, f"{fault}: a login of user {number} has ended"


def print_row(*cells):
    print("|", " | ".join(map(str, cells)), "|", flush=True)


async def main(program, *counts):
    print_row("Sites", "Fault", "Requests", "Failed", "Ended logins", "Slowest request", "Longest outage")
    print("|--:|---|--:|--:|--:|--:|--:|")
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
