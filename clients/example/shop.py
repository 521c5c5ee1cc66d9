"""A Django application with logins, a cached page and a rate limit. `start.py` runs it at three sites.

`SITE` names this site, and `CHINWAG_URLS` the servers, beginning with its own. All sites share `SECRET_KEY`.
"""

import logging
import os
import time

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.shortcuts import redirect, render
from django.urls import path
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


def home(request):
    return render(request, "shop.html", {"site": SITE, **request.session})


@require_POST
def login(request):
    # A real application checks a password, and calls `django.contrib.auth.login`.
    request.session.flush()
    request.session.update({"name": request.POST.get("name", "")[:40], "apples": 0})
    return redirect("/")


@require_POST
def logout(request):
    request.session.flush()
    return redirect("/")


@require_POST
def buy(request):
    if "name" in request.session:
        request.session["apples"] += 1
    return redirect("/")


@cache_page(3)
def prices(request):
    return HttpResponse(f"An apple costs 40 cents. Computed at site {SITE}, at {time.strftime('%X')}.")


def coupon(request):
    if cache.count(f"coupons/{request.META['REMOTE_ADDR']}", window=10) > 2:
        return HttpResponse("You can ask only twice in ten seconds.", status=429)
    return HttpResponse("Your next apple is free.")


urlpatterns = [path("", home), *(path(view.__name__, view) for view in (login, logout, buy, prices, coupon))]
application = get_wsgi_application()
