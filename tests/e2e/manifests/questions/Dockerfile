# The images of faults.yaml. Each stage becomes localhost/STAGE:1.
FROM postgres:15 AS postgres
ENV PGDATA=/data POSTGRES_PASSWORD=secret
USER 999

FROM postgres AS postgres-volume
ENV PGDATA=/var/tmp/db/pg
USER 0
RUN mkdir -p -m 777 /var/tmp/db
VOLUME /var/tmp/db
USER 999

FROM nginx:1.22 AS nginx
COPY <<END /etc/nginx/nginx.conf
pid /tmp/nginx.pid;
error_log stderr;
events {}
http { access_log /dev/stdout; server { listen 80; return 200; } include /etc/nginx/conf.d/*.conf; }
END
RUN <<'END'
set -e
chmod 777 /var/lib/nginx
mkdir /app
cd /app
printf '#!/bin/sh\r\nexec nginx\r\n' > crlf.sh
printf '\n#!/bin/sh\nexec nginx\n' > blank-line.sh
cp /usr/sbin/nginx server
# The ELF header of this copy says that it is for s390x.
cp server foreign
printf '\026' | dd of=foreign bs=1 seek=18 conv=notrunc
chmod 755 *
END

FROM scratch AS no-libc
COPY --from=nginx /usr/sbin/nginx /server
CMD ["/server"]

FROM node:26 AS node
WORKDIR /app
COPY <<END server.js
const { CONFIG, DATABASE, HOST, SHOP_PORT = 3000, STATUS = 200 } = process.env;
if (CONFIG) require("fs").copyFileSync(CONFIG, "/tmp/config");
if (DATABASE) require("net").connect(...DATABASE.split(":").reverse());
require("http").createServer((_, response) => response.writeHead(+STATUS).end()).listen({ host: HOST, port: SHOP_PORT });
END
CMD ["node", "server.js"]
