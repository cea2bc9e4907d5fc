services:
  vpn:
    image: qmcgaw/gluetun
    ports: ["8080:8080"]
  client:
    image: linuxserver/qbittorrent
    network_mode: service:vpn
