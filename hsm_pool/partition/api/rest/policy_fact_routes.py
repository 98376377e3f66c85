"""The lists from which ``mhsm policy report`` evaluates objects. Azure's lists lack most of the fields."""

from __future__ import annotations

from dataclasses import asdict

from hsm_pool.common.azure.azure_policy.model import FACTS_PATH
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.objects.objects import Objects


def policy_fact_route(objects: Objects, kind: ObjectKind) -> Route:
    path, noun = f"{FACTS_PATH}/{kind.value}", kind.noun.title()

    def read(request: RestCall) -> Response:
        page, now_ms = objects.list_policy_facts(request.call, request.page_size(), request.position(), kind)
        items = [{"name": name, "facts": asdict(facts), "now_ms": now_ms} for name, facts in page.items]
        return request.page(path, items, page.last)

    return Route("GET", path, f"/mhsm.{kind.value}.v1.{noun}Service/List{noun}s", read)
