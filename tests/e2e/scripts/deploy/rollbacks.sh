. "$(dirname "$0")/common.sh"

application shop one
cat > compose.yaml <<'END'
services:
  web: {build: ., ports: ["80:8080"], depends_on: {migrate: {condition: service_completed_successfully}}}
  migrate: {build: ., command: [cat, /message]}
END
deploy=(deploy --host http://shop.example.com)
corten "${deploy[@]}"

# The cluster finishes this release without its client.
echo two > message
"${as_user[@]}" "${deploy[@]}" > ../killed 2>&1 &
is_new() { [ "$(get http://shop.example.com/file/message)" = two ]; }
soon is_new
kill -KILL $!
k rollout status deployment/web

echo three > message
fails 'rolled back' corten "${deploy[@]}" --check-path /file/missing
same "$(get http://shop.example.com/file/message)" two
same "$(k logs job/migrate)" three
