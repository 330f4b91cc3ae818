# Keeps rows as files, in a named volume and in a bind mount.
services:
  notes:
    build: .
    image: localhost/notes:1
    stop_grace_period: 1s
    volumes: ["data:/data/volume", "./bind:/data/bind"]
    x-corten-ingress: http://notes.test:8080
volumes:
  data:
