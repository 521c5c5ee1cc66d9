"""A small Django shop without an ORM, so that the store has its greatest share of a page.

`STORE` is JSON with the name of the store and its addresses. As a script, this creates PostgreSQL's tables.
"""

import json
import os
import random

from django.conf import settings
from django.core.cache import cache
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.template import loader
from django.urls import path

PAGE = (
    "<title>{{ menu.title }}</title>"
    '<nav>{% for link in menu.links %}<a href="/{{ link }}">{{ link|title }}</a>\n{% endfor %}</nav>'
    "<p>Hello, {{ name }}. Basket: {{ basket }}.</p>"
    "{% for card in cards %}<article><h2>{{ card.name }}</h2>\n"
    "<p>{{ card.text|truncatewords:12 }}</p><b>{{ card.cents }}</b></article>{% endfor %}"
)


def configure(name, addresses):
    sessions = "django.contrib.sessions.middleware.SessionMiddleware"
    databases = {}

    if name == "chinwag":
        sessions, engine = "chinwag.django.SessionMiddleware", "chinwag.django"
        backend = {"BACKEND": "chinwag.django.Cache", "LOCATION": [f"http://{one}" for one in addresses]}
    elif name == "valkey":
        # Django writes to the first address, and reads from the others if there are any.
        engine = "django.contrib.sessions.backends.cache"
        backend = {"BACKEND": "django.core.cache.backends.redis.RedisCache",
                   "LOCATION": [f"redis://{one}" for one in addresses]}
    else:
        engine = "django.contrib.sessions.backends.db"
        backend = {"BACKEND": "django.core.cache.backends.db.DatabaseCache", "LOCATION": "cache",
                   "OPTIONS": {"MAX_ENTRIES": 10**6}}
        host, port = addresses[0].split(":")
        databases["default"] = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "shop",
                                "HOST": host, "PORT": port, "CONN_MAX_AGE": None,
                                "OPTIONS": {"sslmode": "disable"}}

    templates = [("django.template.loaders.locmem.Loader", {"page": PAGE})]
    settings.configure(
        CACHES={"default": backend},
        DATABASES=databases,
        SESSION_ENGINE=engine,
        INSTALLED_APPS=["django.contrib.sessions"],
        MIDDLEWARE=["django.middleware.security.SecurityMiddleware", sessions,
                    "django.middleware.common.CommonMiddleware", "django.middleware.csrf.CsrfViewMiddleware",
                    "django.middleware.clickjacking.XFrameOptionsMiddleware"],
        SECRET_KEY="only for a benchmark",
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=__name__,
        LOGGING={"version": 1, "handlers": {"all": {"class": "logging.StreamHandler"}},
                 "root": {"handlers": ["all"]}},
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates",
                    "OPTIONS": {"loaders": [("django.template.loaders.cached.Loader", templates)]}}],
    )


def login(request):
    request.session.flush()
    request.session.update({"name": f"user{random.getrandbits(40)}", "basket": 0})
    return page(request)


def home(request):
    return page(request)


def browse(request):
    first = 10 * int(request.GET["page"])
    keys = {f"card/{number}": number for number in range(first, first + 10)}

    cards = cache.get_many(keys)
    if missing := {key: card(number) for key, number in keys.items() if key not in cards}:
        cache.set_many(missing, 3600)
    return page(request, list((cards | missing).values()))


def buy(request):
    request.session["basket"] += 1
    return page(request)


def search(request):
    # The usual rate limit, as in django-ratelimit.
    key = f"limit/{request.session.get('name')}"
    if not cache.add(key, 1, 600) and cache.incr(key) > 10**6:
        return HttpResponse(status=429)

    key = f"search/{random.getrandbits(60)}"
    if (cards := cache.get(key)) is None:
        cards = [card(number) for number in range(3)]
        cache.set(key, cards, 60)
    return page(request, cards)


def page(request, cards=()):
    if (menu := cache.get("menu")) is None:
        menu = {"title": "Shop", "links": ["home", "sale", "new", "help"]}
        cache.set("menu", menu, 3600)

    user = {"name": request.session.get("name"), "basket": request.session.get("basket")}
    return HttpResponse(loader.render_to_string("page", {"menu": menu, "cards": cards, **user}))


def card(number):
    return {"name": f"Product {number}", "text": "A fine thing for the home. " * 8, "cents": 100 + number}


configure(**json.loads(os.environ["STORE"]))
urlpatterns = [path(view.__name__, view) for view in (login, home, browse, buy, search)]
application = get_wsgi_application()

if __name__ == "__main__":
    call_command("migrate", verbosity=0)
    call_command("createcachetable", verbosity=0)
