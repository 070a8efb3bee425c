"""The names for connections on which the server proves its identity by channel binding."""

from typing import Final

CHANNEL_BINDING: Final = "channel-binding"
"""The sslmode that stands for libpq's `sslmode=require channel_binding=require`.

The server must prove within that very TLS session that it knows the role's password. So the client
needs no certificate authority, and no renewal of a certificate concerns it.
"""

UNPROVEN = "unproven"
"""The code of a login that was given up because the server did not prove its identity."""
