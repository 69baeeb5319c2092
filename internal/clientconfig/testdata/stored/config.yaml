current-context: home
contexts:
- name: home
  server: one.test:7700
  coordinators:
  - two.test:7700
  namespace: shop
  ca: ca
  certificate: certificate
  key: key
