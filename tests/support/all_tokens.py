"""Run the driver's tokenizer without dropping whitespace and comments."""

from pyrqlite._sql.tokenizer import _KINDS, _TOKEN, Token


def tokenize(sql: str) -> list[Token]:
    """Return all tokens in `sql`, including whitespace and comments."""
    return [
        Token(_KINDS[match.lastgroup], match.group(), match.start())
        for match in _TOKEN.finditer(sql)
    ]
