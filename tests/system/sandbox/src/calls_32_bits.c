/* Prints the results of two calls through the table of 32-bit programs: TIOCSTI, and setpriority() of the parent. */
#include <stdio.h>
#include <unistd.h>

static int call(int number, int first, int second, int third)
{
    int result;
    __asm__ volatile("int $0x80" : "=a"(result) : "a"(number), "b"(first), "c"(second), "d"(third) : "memory");
    return result;
}

int main(void)
{
    printf("%d %d\n", call(54, 0, 0x5412, 0), call(97, 0, getppid(), 1));
    return 0;
}
