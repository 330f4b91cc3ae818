# One image for both services: `node catalog.js` and `node orders.js`.
FROM node:26
WORKDIR /app
COPY . .
RUN npm install --omit=dev
ARG VERSION=1
ENV VERSION=$VERSION
USER 1000
