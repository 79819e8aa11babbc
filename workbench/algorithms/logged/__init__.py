"""Values that custom parts record with ``wb.log`` (docs/extend/logging.md)."""
