//! Docker-style commands, as clients of the Docker socket.
