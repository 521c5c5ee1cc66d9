"""Django's cache and sessions in a chinwag cluster. Both work with any one replica.

    CACHES = {"default": {"BACKEND": "chinwag.django.Cache", "LOCATION": ["http://localhost:8080"]}}
    SESSION_ENGINE = "chinwag.django"
    MIDDLEWARE = ["chinwag.django.SessionMiddleware", ...]  # in the place of Django's own

`LOCATION` begins with this site's server. `OPTIONS` can have the `token`, `ca` and `timeout` of `Client`.
Caches with different values of `KEY_PREFIX` are separate.
"""

from ._cache import Cache as Cache
from ._sessions import SessionMiddleware as SessionMiddleware, SessionStore as SessionStore
