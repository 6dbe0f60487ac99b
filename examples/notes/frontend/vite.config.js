// Django sees the browser's Host header, which its CSRF check compares with the Origin.
export default { server: { proxy: { "/api": { target: "http://localhost:8000", changeOrigin: false } } } };
