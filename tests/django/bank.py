"""A bank on Django's ORM, which knows nothing of replicas. See tests/tests/forwarding.

Usage: bank.py migrate|transfer|audit URI
"""

import random
import select
import sys
import uuid

import django
from django.conf import settings
from django.db import IntegrityError, InterfaceError, OperationalError, connection, models, transaction
from psycopg2.extensions import parse_dsn

ACCOUNTS = 8
OPENING_BALANCE = 100
# The SQLSTATEs with which a session ends although its commit may have succeeded. None is a broken connection.
UNKNOWN_OUTCOMES = {None, "08007", "57P01", "57P02"}

parameters = parse_dsn(sys.argv[2])
database = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": parameters.pop("dbname"),
    "OPTIONS": parameters,
}
settings.configure(
    DATABASES={"default": database}, DEFAULT_AUTO_FIELD="django.db.models.AutoField", USE_TZ=True
)
django.setup()


class Account(models.Model):
    # The database refuses a negative value.
    balance = models.PositiveIntegerField()

    class Meta:
        app_label = "bank"


class Transfer(models.Model):
    reference = models.UUIDField(unique=True)
    payer = models.ForeignKey(Account, models.PROTECT, related_name="paid")
    payee = models.ForeignKey(Account, models.PROTECT, related_name="received")
    amount = models.PositiveIntegerField()
    is_declined = models.BooleanField(default=False)
    created = models.DateTimeField(auto_now_add=True)

    class Meta:
        app_label = "bank"


def migrate() -> None:
    with connection.schema_editor() as editor:
        editor.create_model(Account)
        editor.create_model(Transfer)
    Account.objects.bulk_create(Account(balance=OPENING_BALANCE) for _ in range(ACCOUNTS))


def book(reference: uuid.UUID) -> Transfer:
    """Moves a random amount, or records that the payer lacks it."""
    ids = random.sample(list(Account.objects.values_list("id", flat=True)), 2)
    locked = Account.objects.select_for_update().filter(id__in=ids).order_by("id")
    payer, payee = random.sample(list(locked), 2)
    amount = random.randint(1, OPENING_BALANCE)
    transfer = Transfer.objects.create(reference=reference, payer=payer, payee=payee, amount=amount)
    try:
        with transaction.atomic():
            # The sums are computed here, so only the row locks keep updates from being lost.
            payee.balance += amount
            payee.save()
            payer.balance -= amount
            payer.save()
    except IntegrityError:
        transfer.is_declined = True
        transfer.save(update_fields=["is_declined"])
    return transfer


def transfer_once(reference: uuid.UUID) -> None:
    """Prints the outcome of one transaction, and then reads what it has written."""
    outcome = "failed"
    try:
        with transaction.atomic():
            transfer = book(reference)
            outcome = "unknown"
        outcome = "acknowledged"
        if transfer.is_declined:
            print("declined", reference)
        assert Transfer.objects.get(id=transfer.id).is_declined == transfer.is_declined
    # The last one follows when the rollback to a savepoint has failed.
    except (OperationalError, InterfaceError, transaction.TransactionManagementError) as error:
        if outcome == "unknown" and getattr(error.__cause__, "pgcode", None) not in UNKNOWN_OUTCOMES:
            outcome = "failed"
        connection.close()
    print(outcome, reference, flush=True)


def transfer_until_input_ends() -> None:
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        transfer_once(uuid.uuid4())


def audit() -> None:
    """Checks each balance against the transfers, and prints their references."""
    for account in Account.objects.all():
        received, paid = (
            transfers.filter(is_declined=False).aggregate(total=models.Sum("amount"))["total"] or 0
            for transfers in (account.received, account.paid)
        )
        assert account.balance == OPENING_BALANCE + received - paid, f"account {account.id}"
    for reference in Transfer.objects.values_list("reference", flat=True):
        print(reference)


{"migrate": migrate, "transfer": transfer_until_input_ends, "audit": audit}[sys.argv[1]]()
