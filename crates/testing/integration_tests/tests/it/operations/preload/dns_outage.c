// Lets each lookup of "localhost" time out while the file that DNS_OUTAGE_FLAG names exists.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static constexpr unsigned TIMEOUT_SECONDS = 5;

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **records) {
    if (name && strcmp(name, "localhost") == 0 && access(getenv("DNS_OUTAGE_FLAG"), F_OK) == 0) {
        sleep(TIMEOUT_SECONDS);
        return EAI_AGAIN;
    }

    typeof(getaddrinfo) *look_up = dlsym(RTLD_NEXT, "getaddrinfo");
    return look_up(name, service, hints, records);
}
