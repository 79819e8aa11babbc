"""Messages between the processes of a run: frames, sockets, payloads in mapped files."""
