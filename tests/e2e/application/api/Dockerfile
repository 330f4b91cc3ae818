FROM localhost/postgres:15
COPY --from=busybox:latest /bin/busybox /bin/busybox
COPY --chmod=755 rows /www/cgi-bin/rows
STOPSIGNAL SIGKILL
CMD ["busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
