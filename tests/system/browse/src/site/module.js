export default "$ME";
