// Takes the place of corten in the tests of the packages and of install.sh. It records its calls in /run/calls.
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

int main(int count, char **words) {
    if (strcmp(words[1], "version") == 0) {
        return puts("corten " VERSION ", Kubernetes v1 (commit abc)") < 0;
    }
    if (strcmp(words[1], "completion") == 0) {
        return puts(words[2]) < 0;
    }
    if (strcmp(words[1], "status") == 0) {
        return 3;
    }
    FILE *calls = fopen("/run/calls", "a");
    for (int index = 0; index < count; index++) {
        char token[64];
        int is_token = index > 0 && strcmp(words[index - 1], "--token-file") == 0;
        if (is_token && fscanf(fopen(words[index], "r"), "%63s", token) == 1) {
            fprintf(calls, "<%s>", token);
        } else {
            fputs(words[index], calls);
        }
        fputc(index + 1 < count ? ' ' : '\n', calls);
    }
    return getenv("FAIL") && strcmp(getenv("FAIL"), words[1]) == 0 ? 7 : 0;
}
