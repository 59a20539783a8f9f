"""Saves and loads models with redis-om: `REDIS_OM_URL=redis://ADDRESS object_models.py ADDRESS`."""

import datetime
import os
import sys
from typing import Optional

import pytest
from redis_om import EmbeddedJsonModel, JsonModel, NotFoundError, get_redis_connection

# Without it, models would connect to the default port.
assert os.environ["REDIS_OM_URL"] == f"redis://{sys.argv[1]}"
client = get_redis_connection()


class Address(EmbeddedJsonModel):
    town: str
    floor: Optional[int] = None


class Customer(JsonModel, index=True):
    name: str
    joined: datetime.date
    balance: float
    tags: list[str]
    address: Address


def customer(name):
    return Customer(name=name, joined=datetime.date(2020, 2, 29), balance=2.5, tags=["a"], address=Address(town="Köln"))


ada = customer("Ada").save()
assert client.type(ada.key()) == "ReJSON-RL"
assert Customer.get(ada.pk).model_dump() == ada.model_dump()

ada.update(balance=3.0, address__floor=2)
loaded = Customer.get(ada.pk)
assert (loaded.balance, loaded.address.floor, loaded.address.town) == (3.0, 2, "Köln")

others = Customer.add([customer("Grace"), customer("Edsger")])
assert set(Customer.all_pks()) == {one.pk for one in [ada, *others]}

ada.expire(100)
assert 0 < client.ttl(ada.key()) <= 100
assert Customer.delete(ada.pk) == 1
with pytest.raises(NotFoundError):
    Customer.get(ada.pk)
print("all well")
