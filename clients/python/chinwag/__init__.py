"""Client of a chinwag cluster, over its HTTP API.

    >>> client = Client("http://127.0.0.1:8080")
    >>> receipt = client.put("door", "open")
    >>> client.get("door")
    'open'

`AsyncClient` has the same methods for asyncio. The cluster can have any service: `update`, `query` and
`subscribe` take its requests as JSON. The other methods are for the store `kv`.
"""

from ._blocking import Client as Client, Lock as Lock, Pages as Pages
from ._client import AsyncClient as AsyncClient
from ._errors import (
    Declined as Declined,
    Error as Error,
    LockHeld as LockHeld,
    LockLost as LockLost,
    OutcomeUnknown as OutcomeUnknown,
    ReleaseUnconfirmed as ReleaseUnconfirmed,
    SessionLost as SessionLost,
    Unavailable as Unavailable,
)
from ._lock import AsyncLock as AsyncLock
from ._pages import AsyncPages as AsyncPages
from ._types import (
    Change as Change,
    Condition as Condition,
    ElementsEvent as ElementsEvent,
    Entry as Entry,
    Event as Event,
    Item as Item,
    Part as Part,
    Receipt as Receipt,
    Replica as Replica,
    TooLarge as TooLarge,
)
from ._watch import ElementsWatch as ElementsWatch, Subscription as Subscription, Watch as Watch
