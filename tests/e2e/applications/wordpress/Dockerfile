FROM localhost/wordpress-packages AS db
RUN echo mysql:x:999:999::/:/bin/false >>/etc/passwd && echo mysql:x:999: >>/etc/group \
    && install -d -o mysql -g mysql /var/lib/mysql /run/mysqld
COPY start-db.sh /
USER mysql
VOLUME /var/lib/mysql
EXPOSE 3306
ENTRYPOINT ["sh", "/start-db.sh"]

FROM localhost/wordpress-packages AS php
ARG RELEASE
RUN mkdir -p /var/www /run/php && cp -rL /usr/share/wordpress /var/www/html; \
    mkdir -p /var/www/html/wp-content/uploads && chown www-data /var/www/html/wp-content/uploads
COPY wp-config.php /var/www/html/
COPY php-fpm.conf /etc/
ENV RELEASE=$RELEASE
VOLUME /var/www/html
EXPOSE 9000
STOPSIGNAL SIGQUIT
CMD ["php-fpm8.2", "-F", "-y", "/etc/php-fpm.conf", "-d", "extension=mysqlnd", "-d", "extension=mysqli"]

FROM localhost/wordpress-packages AS web
STOPSIGNAL SIGQUIT
CMD ["nginx", "-e", "stderr", "-g", "daemon off;"]
