# A Spring Boot project runs `./mvnw package` in this stage. The second stage stays the same.
FROM eclipse-temurin:17-jdk AS build
WORKDIR /src
COPY src src
RUN javac -d classes src/example/*.java && jar --create --file app.jar --main-class example.Application -C classes .

FROM eclipse-temurin:17-jre
WORKDIR /app
COPY --from=build /src/app.jar app.jar
USER 10001:10001
EXPOSE 8080
ENTRYPOINT ["java", "-jar", "app.jar"]
