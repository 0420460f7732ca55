"""Forbid NULL and negative balances, and rename `name` to `owner`."""

import sqlalchemy as sa
from alembic import op

revision = "2"
down_revision = "1"


def upgrade() -> None:
    """Reset invalid balances to zero and alter the table, in one transaction."""
    op.execute("UPDATE account SET balance = 0 WHERE balance IS NULL OR balance < 0")
    with op.batch_alter_table("account") as batch:
        batch.alter_column("name", new_column_name="owner")
        batch.alter_column("balance", existing_type=sa.Integer, nullable=False, server_default="0")
        batch.create_check_constraint("not_negative", "balance >= 0")


def downgrade() -> None:
    """Restore the previous table definition, keeping the rows."""
    with op.batch_alter_table("account") as batch:
        batch.drop_constraint("not_negative", type_="check")
        batch.alter_column("balance", existing_type=sa.Integer, nullable=True, server_default=None)
        batch.alter_column("owner", new_column_name="name")
