set -e
[ -d /var/lib/mysql/mysql ] || mariadb-install-db --no-defaults --datadir=/var/lib/mysql --skip-test-db --force
cat >/tmp/init.sql <<END
CREATE DATABASE IF NOT EXISTS wordpress;
GRANT ALL ON wordpress.* TO wordpress@'%' IDENTIFIED BY '$(cat "$PASSWORD_FILE")';
END
exec mariadbd --no-defaults --datadir=/var/lib/mysql --init-file=/tmp/init.sql "$@"
