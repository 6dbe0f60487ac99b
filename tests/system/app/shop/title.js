export const title = "original";
