#!/bin/sh
# Like Docker Hub's build, the server accepts other containers without a password.
exec "$@" --protected-mode no
