// Usage: get [FILE]. Prints the status and the body of the reply to a GET, or to a POST of the file.
import 'dart:io';

Future<void> main(List<String> arguments) async {
  final body = arguments.isEmpty ? null : File(arguments.first).readAsBytesSync();
  final client = HttpClient();
  try {
    final request = await client.open(body == null ? 'GET' : 'POST', 'web', 80, '/');
    if (body != null) {
      request.contentLength = body.length;
      request.add(body);
    }
    final response = await request.close();
    print(response.statusCode);
    await stdout.addStream(response);
  } on IOException catch (error) {
    stderr.writeln(error);
    exitCode = 1;
  } finally {
    client.close();
  }
}
