"""Counters in PostgreSQL. Only the lock protects them: a fencing token would hide a second holder."""

import os
import sys

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.db import connection, transaction
from django.http import JsonResponse
from django.urls import path

from tests.frameworks.apps.host import ASYNC_CLIENTS, CLIENTS, NODE, TIMEOUT_S
from tests.frameworks.apps.pauses import pause

DATABASE = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": "bank",
    "ATOMIC_REQUESTS": True,
    "CONN_MAX_AGE": int(os.environ.get("CONN_MAX_AGE", "0")),
}
settings.configure(
    ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1"], DATABASES={"default": DATABASE}, LOGGING_CONFIG=None
)
wsgi, asgi = get_wsgi_application(), get_asgi_application()


@transaction.atomic(durable=True)
def increment(name):
    with connection.cursor() as cursor:
        cursor.execute("SELECT number FROM counters WHERE name = %s", [name])
        (number,) = cursor.fetchone()
        pause(f"{NODE}-{name}")
        cursor.execute("UPDATE counters SET number = %s WHERE name = %s", [number + 1, name])
    return JsonResponse(number + 1, safe=False)


@transaction.non_atomic_requests
def view(request, client, name):
    with CLIENTS[client].lock(name, timeout=TIMEOUT_S):
        return increment(name)


@transaction.non_atomic_requests
async def async_view(request, client, name):
    async with ASYNC_CLIENTS[client].lock(name, timeout=TIMEOUT_S):
        return await sync_to_async(increment)(name)


def handler500(request):
    return JsonResponse(repr(sys.exception()), safe=False, status=500)


urlpatterns = [path("sync-view/<client>/<name>", view), path("async-view/<client>/<name>", async_view)]
