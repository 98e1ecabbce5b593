"""How `ratchet.sinks` orders, combines and checks rows."""
