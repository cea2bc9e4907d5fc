# A media server, its download tools and a reverse proxy.
services:
  jellyfin:
    image: lscr.io/linuxserver/jellyfin:10.10.3
    container_name: jellyfin
    environment:
      - PUID=1000
      - PGID=1000
      - TZ=${TZ:-Europe/Berlin}
      - JELLYFIN_PublishedServerUrl=http://media.lan
    volumes:
      - /srv/config/jellyfin:/config
      - /etc/localtime:/etc/localtime:ro
      - jellyfin-cache:/cache
      - type: bind
        source: ${MEDIA:-/srv/media}
        target: /media
        read_only: true
    devices:
      - /dev/fuse:/dev/fuse
    group_add: ["44"]
    ports:
      - "${JELLYFIN_PORT:-8096}:8096"
    deploy:
      resources:
        limits: {cpus: "0.5", memory: 512M}
    restart: unless-stopped

  sonarr:
    image: lscr.io/linuxserver/sonarr:latest
    container_name: sonarr
    environment: [PUID=1000, PGID=1000]
    volumes:
      - /srv/config/sonarr:/config
      - ${MEDIA:-/srv/media}:/data
    ports:
      - target: 8989
        published: ${SONARR_PORT:-8989}
    networks: [default, proxy]
    depends_on: [qbittorrent]
    restart: unless-stopped

  qbittorrent:
    image: lscr.io/linuxserver/qbittorrent:latest
    container_name: qbittorrent
    environment:
      PUID: 1000
      PGID: 1000
      WEBUI_PORT: 8080
    volumes:
      - /srv/config/qbittorrent:/config
      - ${MEDIA:-/srv/media}/downloads:/downloads
    ports:
      - "${TORRENT_PORT:-6881}:6881"
      - "${TORRENT_PORT:-6881}:6881/udp"
    stop_grace_period: 30s
    restart: unless-stopped

  caddy:
    image: caddy:2-alpine
    cap_add: [NET_ADMIN]
    environment:
      UPSTREAM: jellyfin:8096
    ports:
      - "${HTTP_PORT:-80}:8000"
    networks:
      default:
      proxy:
        aliases: [entrance]
    depends_on: [jellyfin]
    logging:
      driver: json-file
      options: {max-size: 10m}
    restart: always

volumes:
  jellyfin-cache:

networks:
  proxy:
    driver: bridge
