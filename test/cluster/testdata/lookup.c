// lookup resolves names with the C library, and prints one line for each.
//
//	lookup once NAME...   prints the first address
//	lookup loop NAME...   repeats 20 times a second, and prints "ok" or the failure. More than LIMIT_MS is a failure
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static long now_ms(void) {
	struct timespec t;
	clock_gettime(CLOCK_MONOTONIC, &t);
	return t.tv_sec * 1000 + t.tv_nsec / 1000000;
}

int main(int argc, char **argv) {
	int loop = strcmp(argv[1], "loop") == 0;
	do {
		long round = now_ms();
		for (int i = 2; i < argc; i++) {
			struct addrinfo *found;
			long start = now_ms();
			int err = getaddrinfo(argv[i], NULL, NULL, &found);
			long took = now_ms() - start;
			if (err || (loop && took > LIMIT_MS))
				printf("%s: %s after %ld ms\n", argv[i], err ? gai_strerror(err) : "found", took);
			else
				puts(loop ? "ok" : inet_ntoa(((struct sockaddr_in *)found->ai_addr)->sin_addr));
			if (!err)
				freeaddrinfo(found);
			fflush(stdout);
		}
		long left = round + 50 - now_ms();
		if (left > 0)
			usleep(left * 1000);
	} while (loop);
}
