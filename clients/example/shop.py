"""A Django application with logins, baskets, a cached page and a rate limit. `start.py` runs three sites.

`SITE` names this site, and `CHINWAG_URLS` the servers, beginning with its own. All sites share `SECRET_KEY`.
"""

import logging
import os
import sys
import time

import chinwag
from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.shortcuts import redirect, render
from django.urls import path
from django.views import defaults
from django.views.decorators.cache import cache_page
from django.views.decorators.http import require_POST

SITE = os.environ["SITE"]

settings.configure(
    CACHES={"default": {"BACKEND": "chinwag.django.Cache", "LOCATION": os.environ["CHINWAG_URLS"]}},
    SESSION_ENGINE="chinwag.django",
    MIDDLEWARE=["chinwag.django.SessionMiddleware", "django.middleware.csrf.CsrfViewMiddleware"],
    SECRET_KEY=os.environ["SECRET_KEY"],
    ALLOWED_HOSTS=["127.0.0.1", "localhost"],
    ROOT_URLCONF=__name__,
    TEMPLATES=[
        {"BACKEND": "django.template.backends.django.DjangoTemplates", "DIRS": [os.path.dirname(__file__)]}
    ],
    LOGGING_CONFIG=None,
)
logging.getLogger("django.request").setLevel(logging.ERROR)


def read_basket(request, name):
    """Returns a client, the apples that it has read, and whether this site lacks the last purchase."""
    token = request.get_signed_cookie("last-purchase", "", salt=name)
    client = cache.client.with_session(token, fail_fast=True)
    try:
        return client, client.get_counter(f"baskets/{name}"), False
    except chinwag.Error as error:
        if error.code not in ("dependency_unreachable", "session_lost"):
            raise

    client = cache.client.with_session("")
    return client, client.get_counter(f"baskets/{name}"), True


def home(request):
    has_cookie = request.session.session_key is not None
    if not (name := request.session.get("name")):
        return render(request, "shop.html", {"site": SITE, "lacks_login": has_cookie})

    _, apples, is_behind = read_basket(request, name)
    return render(request, "shop.html", {"site": SITE, "name": name, "apples": apples, "behind": is_behind})


@require_POST
def login(request):
    # A real application checks a password, and calls `django.contrib.auth.login`.
    request.session.flush()
    request.session["name"] = request.POST.get("name", "")[:40]
    return redirect("/")


@require_POST
def logout(request):
    request.session.flush()
    return redirect("/")


@require_POST
def buy(request):
    if not (name := request.session.get("name")):
        return render(request, "shop.html", {"site": SITE, "refused": True}, status=403)

    # The basket is a counter, so purchases on both sides of a cut add up. In the session, one side would win.
    client, _, _ = read_basket(request, name)
    client.add(f"baskets/{name}", 1)

    response = redirect("/")
    response.set_signed_cookie("last-purchase", client.session, salt=name, httponly=True)
    return response


@cache_page(3)
def prices(request):
    return HttpResponse(f"An apple costs 40 cents. Computed at site {SITE}, at {time.strftime('%X')}.")


def coupon(request):
    if cache.count(f"coupons/{request.META['REMOTE_ADDR']}", window=10) > 2:
        return HttpResponse("You can ask only twice in ten seconds.", status=429)
    return HttpResponse("Your next apple is free.")


def handler500(request):
    """Explains an error of the store. Django also calls this view if its middleware cannot save a session."""
    error = sys.exc_info()[1]
    if not isinstance(error, chinwag.Error):
        return defaults.server_error(request)

    context = {"site": SITE, "failure": error, "is_purchase": request.path == "/buy"}
    return render(request, "shop.html", context, status=503)


urlpatterns = [path("", home), *(path(view.__name__, view) for view in (login, logout, buy, prices, coupon))]
application = get_wsgi_application()
