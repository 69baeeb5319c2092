# The Gatus configuration of a map server. "muster convert" translates everything except the domain's expiry.
metrics: true
storage:
  type: sqlite
  path: /data/gatus.db
ui:
  title: Map status

endpoints:
  - name: Website
    group: Maps
    url: https://maps.example.test/
    interval: 30s
    conditions:
      - "[STATUS] == 200"
      - "[BODY] == pat(*<title>Example Maps</title>*)"
      - "[RESPONSE_TIME] < 3000"
      - "[CERTIFICATE_EXPIRATION] > 336h"

  - name: Planet download # the file has 60 GB
    group: Maps
    url: https://maps.example.test/planet.pmtiles
    method: HEAD
    interval: 5m
    conditions:
      - "[STATUS] == 200"

  - name: Tiles
    group: API
    url: https://maps.example.test/tiles.json
    conditions:
      - "[STATUS] == 200"
      - "[BODY].maxzoom == 14"

  - name: Search
    group: API
    url: https://maps.example.test/search?q=Berlin
    conditions:
      - "[STATUS] == 200"
      - "[BODY].features[0].properties.name == Berlin"

  - name: Address
    group: DNS
    url: ns.example.test
    dns:
      query-name: maps.example.test
      query-type: A
    conditions:
      - "[DNS_RCODE] == NOERROR"
      - "[BODY] == 192.0.2.80"

  - name: Domain
    group: DNS
    url: https://example.test
    interval: 1h
    conditions:
      - "[DOMAIN_EXPIRATION] > 720h"
