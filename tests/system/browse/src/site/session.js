export default async () => ({ cookie: await (await fetch("/cookie")).text() });
