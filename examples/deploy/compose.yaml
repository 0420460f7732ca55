x-rqlite: &rqlite
  image: rqlite/rqlite:10.11.2
  command:
    - -fk
    - -bootstrap-expect=3
    - -join=rqlite1:4002,rqlite2:4002,rqlite3:4002
    - -write-queue-retry=3600   # retry queued writes for an hour without a leader
  healthcheck:
    test: ["CMD", "wget", "-q", "-O", "-", "http://localhost:4001/readyz?sync"]
    interval: 2s
    retries: 30

services:
  rqlite1:
    <<: *rqlite
    hostname: rqlite1
    volumes: ["rqlite1:/rqlite/file"]
  rqlite2:
    <<: *rqlite
    hostname: rqlite2
    volumes: ["rqlite2:/rqlite/file"]
  rqlite3:
    <<: *rqlite
    hostname: rqlite3
    volumes: ["rqlite3:/rqlite/file"]
  app:
    build: .
    environment:
      DATABASE: http://rqlite1:4001,rqlite2:4001,rqlite3:4001
    depends_on:
      rqlite1: {condition: service_healthy}

volumes:
  rqlite1:
  rqlite2:
  rqlite3:
