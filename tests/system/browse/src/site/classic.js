window.classic = "$ME";
