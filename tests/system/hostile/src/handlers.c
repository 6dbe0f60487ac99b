/* After a line of input, handles the signals that make a worker read the first page of the executable, and sleeps. */

#include <signal.h>
#include <stdio.h>
#include <unistd.h>

static void ignore(int number) { (void)number; }

int main(void)
{
	puts("started");
	fflush(stdout);
	getchar();
	signal(SIGCHLD, ignore);
	signal(SIGURG, ignore);
	puts("ready");
	fflush(stdout);
	for (;;)
		pause();
}
